"""Runs that wait for a signal: what they cost three idle nodes, and whether they survive restarts.

The benchmark sends the requests of a relay and a worker itself, and needs no database. Real workers
would take several times as long to bring the runs to their wait, and leave the same records.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from pathlib import Path
from time import monotonic
from typing import Any, Final

from bench.systems.nodes import HOST, running
from bench.systems.raftcoord import Raftcoord
from cluster.harness.waiting import wait_for
from raftcoord.client import AsyncClient, Client, extensions
from raftcoord.shared.saga_hooks import GATE, ON_COMMIT

PREFIX: Final = "steps/checkout/"
STEPS: Final = ["charge", "paid", "ship", GATE, f"{ON_COMMIT}(record)"]
WAIT: Final = 86_400
"""Seconds."""
SENDERS: Final = 200
SIGNALS: Final = 10
MAX_EXTRA_LOAD: Final = 0.01
"""Share of a core that the waiting runs may add to each idle node."""
CATCH_UP: Final = 300.0
"""Seconds for a restarted node."""


def measure(folder: Path, runs: int, seconds: float) -> list[str]:
    """Print the figures, and return the broken promises.

    Args:
        seconds: the length of each measurement of the idle nodes.
    """
    cluster = Raftcoord(folder / "nodes")
    with running([cluster]):
        nodes = [f"{HOST}:{node.port}" for node in cluster.nodes]
        with Client(nodes) as client:
            worker = _Worker(client)
            empty = _idle_load(cluster, worker, seconds)
            numbers = asyncio.run(_begin_waiting(nodes, runs))
            loads = [_idle_load(cluster, worker, seconds)]
            broken = _restart_leaders(cluster)
            loads.append(_idle_load(cluster, worker, seconds))
            broken += _check_runs(client, worker, numbers)
    print(
        f"an idle node takes {empty:.2%} of a core; with {runs} waiting runs {loads[0]:.2%},"
        f" and after the restarts {loads[1]:.2%}"
    )
    if max(loads) > empty + MAX_EXTRA_LOAD:
        broken.append(f"the waiting runs cost an idle node over {MAX_EXTRA_LOAD:.0%} of a core")
    return broken


class _Worker:
    """The claims of a worker that calls no function.

    Attributes:
        claimed: the ids of the runs that it has got.
    """

    def __init__(self, client: Client) -> None:
        self.claimed: list[int] = []
        self.client = client
        self._session = extensions.request(client, "POST", "/v1/sessions", {"ttl": WAIT}).value

    def claim(self) -> None:
        """Wait a second for a run."""
        holder = {"session": self._session["id"], "owner": str(len(self.claimed))}
        body = {"prefix": PREFIX, "steps": STEPS, "wait": 1, **holder}
        if run := extensions.request(self.client, "POST", "/v1/runs:claim", body).value["run"]:
            self.claimed.append(run["transaction"]["id"])


def _idle_load(cluster: Raftcoord, worker: _Worker, seconds: float) -> float:
    """Return the share of a core that a node takes beside an idle worker and a monitor."""

    def idle() -> float:
        began, before = monotonic(), cluster.cpu_seconds()
        while monotonic() < began + seconds:
            worker.claim()
            extensions.request(worker.client, "GET", "/v1/cluster")
        return (cluster.cpu_seconds() - before) / (monotonic() - began) / len(cluster.nodes)

    idle()  # a node examines each run once after a change or a restart
    return idle()


async def _begin_waiting(nodes: list[str], runs: int) -> list[int]:
    """Bring runs to their wait, and return their ids."""
    numbers: list[int] = []

    async def post(target: str, **body: Any) -> Any:
        return (await extensions.request_with_either(client, "POST", target, body)).value

    async def send(orders: Iterator[int]) -> None:
        for order in orders:
            run = {"participants": STEPS, "ask": "in_order", "timeout": 2 * WAIT}
            begun = await post("/v1/runs", key=f"{PREFIX}{order}", meta={"order": order}, **run)
            target = f"/v1/transactions/{begun['id']}"
            await post(f"{target}/votes", participant="charge", vote="commit", result=f"pi_{order}")
            await post(f"{target}/failures", participant="paid", error="", pause=WAIT)
            numbers.append(begun["id"])
            if len(numbers) % 10_000 == 0:
                print(f"... {len(numbers)} runs wait", file=sys.stderr)

    async with AsyncClient(nodes) as client:
        orders = iter(range(runs))
        await asyncio.gather(*(send(orders) for _ in range(SENDERS)))
    return numbers


def _restart_leaders(cluster: Raftcoord) -> list[str]:
    """Kill and restart the leader, and then each other node. Return the broken promises."""
    leader, followers = cluster.roles()
    broken = []
    for node in leader, *followers:
        if not any((cluster.folder / node.child.name).rglob("*snap*/*")):
            broken.append(f"{node.child.name} has no snapshot to start from; add rows")
        node.child.kill()
        began = monotonic()
        node.child.start()
        wait_for(lambda: cluster.view(node), "a restarted node", CATCH_UP)  # noqa: B023
        cluster.settle()
        print(f"{node.child.name} was back {monotonic() - began:.1f} s after its kill")
    return broken


def _check_runs(client: Client, worker: _Worker, numbers: list[int]) -> list[str]:
    """Check that all runs wait, and that a signal ends a wait. Return the broken promises."""
    broken = []
    waiting = {
        view["id"]
        for page in extensions.each_page(client, "transactions", state="open")
        for view in page
        if view["participants"]["paid"].get("pause")
    }
    if lost := set(numbers) - waiting:
        broken.append(f"{len(lost)} runs no longer wait")
    problems = extensions.request(client, "GET", "/v1/cluster").value["problems"]
    broken += [f"the cluster reports: {problem}" for problem in problems]
    signalled = sorted(numbers[:: len(numbers) // SIGNALS])
    for number in signalled:
        client.attach(number).vote("paid")
        worker.claim()
    if worker.claimed != signalled:
        broken.append(f"the worker got {worker.claimed[:20]}, not the signalled runs {signalled}")
    return broken
