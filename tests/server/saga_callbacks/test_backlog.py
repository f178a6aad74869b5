"""Three real nodes with 10,000 sagas whose participant hangs and then returns."""

import asyncio
import os
import time
from contextlib import closing
from pathlib import Path

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import RawTestServer

from tests.cluster.own_nodes import NAMES, OwnNodes
from tests.server.harness import in_loop

SAGAS = 10_000
CALLERS = 20
STEPS = ("stock", "payment")
CONFIG = '[callbacks]\nallow = ["{}"]\nsecret_file = "callbacks"\nprivate = ["127.0.0.0/8"]\n'


def megabytes(nodes: OwnNodes, name: str) -> float:
    pages = Path(f"/proc/{nodes.running[name].process.pid}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE") / 1e6


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="needs /proc")
@in_loop
async def test_a_backlog_is_small_and_ends_soon_after_the_receiver_returns(tmp_path: Path) -> None:
    returned = asyncio.Event()

    async def participant(request: web.BaseRequest) -> web.Response:
        if request.path == "/stock":
            await returned.wait()
        return web.Response(status=204)

    async def begin(order: int, steps: tuple[str, ...] = STEPS) -> int:
        urls = {step: str(receiver.make_url(f"/{step}")) for step in steps}
        saga = {"participants": steps, "callbacks": urls, "ask": "in_order", "timeout": 3600}
        body = {**saga, "key": f"order/{order}", "meta": {"part": "bolt"}}
        async with http.post(api, json=body) as response:
            return int((await response.json())["id"])

    async def decision(number: int) -> str:
        async with http.get(f"{api}/{number}?wait=60") as response:
            return str((await response.json())["decision"])

    async with RawTestServer(participant) as receiver, ClientSession() as http:
        with closing(OwnNodes(tmp_path, forks=False)) as nodes:
            (tmp_path / "callbacks").write_text("known to the receivers")
            nodes.more = CONFIG.format(receiver.make_url("/"))
            nodes.configure()
            nodes.start(*NAMES, flags=("--init",))
            nodes.ready(*NAMES)
            leader = nodes.leader()
            api = f"http://127.0.0.1:{nodes.ports[leader][1]}/v1/transactions"
            before = {name: megabytes(nodes, name) for name in NAMES}
            groups = [
                await asyncio.gather(*map(begin, range(first, first + CALLERS)))
                for first in range(0, SAGAS, CALLERS)
            ]
            growth = {name: round(megabytes(nodes, name) - before[name], 1) for name in NAMES}
            async with asyncio.timeout(5):
                assert await decision(await begin(SAGAS, ("payment",))) == "commit"
            returned.set()
            began = time.monotonic()
            async with asyncio.timeout(360):
                for numbers in groups:
                    assert set(await asyncio.gather(*map(decision, numbers))) == {"commit"}
            print(f"MB: {growth}, leader {leader}; decided in {time.monotonic() - began:.0f} s")
            assert max(growth.values()) < 30
