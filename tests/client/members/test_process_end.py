"""A process that ends lets its ring members stop serving before it releases anything."""

from __future__ import annotations

import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from raftcoord.client import Member
from tests.client.harness import WAIT_TIMEOUT, InspectedCluster
from tests.client.members.scenes import GRACE, serves_all, serves_none
from tests.client.runtime.helpers import started

PRELUDE = """
import asyncio, multiprocessing, os, sys, time
from raftcoord.client import AsyncClient, Client
from raftcoord.client.runtime import exits
exits.STOP_TIMEOUT = {stop_timeout}

def flush(_=None):
    print("busy", flush=True)
    os.read(CONTROL, 1)

def join(**options):
    global client, member
    client = Client(sys.argv[1])
    client.lock("a", ttl=600).acquire()
    member = client.ring("r").join("old", ttl=60, **options)
    while not member.range_of("job:7"):
        time.sleep(0.01)

def idle():
    print("held", flush=True)
    for _ in range(2400):
        time.sleep(0.05)

CONTROL = os.dup(0)
"""
SIGNALLED = {
    "callback": "join(on_revoked=flush)\nidle()",
    "block-in-main-thread": """
join()
with member.serving("job:7"):
    print("held", flush=True)
    while member.range_of("job:7"):
        time.sleep(0.01)
    flush()
member.leave()
""",
    "event-loop-in-main-thread": """
async def main():
    client = AsyncClient(sys.argv[1])
    await client.lock("a", ttl=600).acquire()
    member = await client.ring("r").join("old", on_revoked=lambda _: asyncio.to_thread(flush))
    while not member.range_of("job:7"):
        await asyncio.sleep(0.01)
    print("held", flush=True)
    while True:
        await asyncio.sleep(0.05)
asyncio.run(main())
""",
}
EXITING = {
    "interpreter": "join(on_revoked=flush)\nprint('held', flush=True)",
    "multiprocessing-worker": """
def work():
    join(on_revoked=flush)
    print("held", flush=True)
multiprocessing.get_context("fork").Process(target=work).start()
""",
}


@contextmanager
def flushing(
    cluster: InspectedCluster, code: str, number: int | None, stop_timeout: float = WAIT_TIMEOUT
) -> Iterator[tuple[subprocess.Popen[str], Member]]:
    """Yield a process that is ending but still busy with its keys, and the next owner of those."""
    with cluster.client() as client:
        client.ring("r").configure(handoff=True)
        with started(cluster, PRELUDE.format(stop_timeout=stop_timeout) + code) as process:
            try:
                if number is not None:
                    process.send_signal(number)
                assert process.stdout is not None
                assert process.stdout.readline() == "busy\n"
                yield process, client.ring("r").join("new", ttl=600)
            finally:
                process.kill()


@pytest.mark.parametrize(
    ("code", "number"),
    [
        *(pytest.param(code, signal.SIGTERM, id=name) for name, code in SIGNALLED.items()),
        *(pytest.param(code, None, id=name) for name, code in EXITING.items()),
    ],
)
def test_keys_and_locks_are_released_after_the_work_has_ended(
    cluster: InspectedCluster, code: str, number: int | None
) -> None:
    with flushing(cluster, code, number) as (process, new):
        if number is not None:
            process.send_signal(signal.SIGHUP)  # systemd can send both
        time.sleep(GRACE)
        assert serves_none(new)
        assert cluster.holders("a")
        process.communicate("\n", WAIT_TIMEOUT)
        assert process.returncode == -(number or 0)
        assert cluster.holders("a") == []
        cluster.until(lambda _: serves_all(new))


@pytest.mark.parametrize(
    ("code", "number"),
    [(SIGNALLED["callback"], signal.SIGTERM), (EXITING["interpreter"], None)],
    ids=["signal", "exit"],
)
def test_keys_wait_for_the_lease_if_a_callback_hangs(
    cluster: InspectedCluster, code: str, number: int | None
) -> None:
    with flushing(cluster, code, number, stop_timeout=1) as (process, new):
        assert process.wait(WAIT_TIMEOUT) == -(number or 0)
        assert cluster.holders("a") == []
        time.sleep(GRACE)
        assert serves_none(new)
        cluster.advance(61)
        cluster.until(lambda _: serves_all(new))
