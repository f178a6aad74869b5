"""The stalls and elections of three real nodes when all members of a ring expire together.

The sessions are opened together and never renewed. All members must join before the first session
ends, so a machine that is too slow for that gets another attempt with twice the time.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from time import monotonic
from typing import Final

import aiohttp

from bench.errors import BenchError
from bench.folders import data_folder
from bench.scenarios.partitions.cases import ELECTIONS, SETTINGS, STALL, Sizes, Value
from bench.scenarios.stalls.run import Call, Run, TimedCluster
from bench.scenarios.stalls.states import MEMBER, RING, open_sessions
from bench.systems.nodes import running

ATTEMPTS: Final = 5
USABLE_TTL: Final = 0.9
"""Share of the sessions' time within which none of them can have expired."""
POLL_INTERVAL: Final = 0.1
TIMEOUT: Final = 300.0
"""Seconds for a request, and for the members' removal after the end of their sessions."""


class _DefaultCluster(TimedCluster):
    """Nodes with the default election timeout, so that a long stall causes an election."""

    raft_settings = ""


async def _fill(run: Run, name: str, sessions: list[int]) -> int:
    """Join a member for each session, settle all handoffs, and return the ring's version."""
    members = {f"worker-{number}": session for number, session in enumerate(sessions)}
    joined = await run.together(
        Call(f"PUT {MEMBER}", [name, member], {"session": session})
        for member, session in members.items()
    )
    version: int = max(response["version"] for response in joined)
    await run.together(
        Call(f"POST {MEMBER}/ack", [name, member], {"session": session, "version": version})
        for member, session in members.items()
    )
    return version


async def _version(run: Run, name: str) -> int:
    """Return a ring's version from the list of rings, which does not describe the members."""
    listed = await run.send(Call("GET /v1/rings", query={"prefix": name, "limit": 1}))
    return int(listed["rings"][0]["version"])


async def _expire(
    run: Run, cluster: TimedCluster, ring: str, *, count: int, ttl: float
) -> list[Value] | None:
    """Measure the expiry of `count` members. Return None if they did not join within `ttl`."""
    name = f"{ring}, {ttl:g} s"
    await run.send(Call(f"PUT {RING}", [name], {**SETTINGS[ring], "handoff": True}))
    deadline = monotonic() + USABLE_TTL * ttl
    try:
        async with run.case("joins"):
            version = await _fill(run, name, await open_sessions(run, count, ttl))
    except BenchError:
        if monotonic() < deadline:
            raise
    term = cluster.term()
    if monotonic() >= deadline:
        return None
    async with run.case(name), asyncio.timeout(ttl + TIMEOUT):
        # Each departure raises the version by one.
        while await _version(run, name) < version + count:  # noqa: ASYNC110 (another process)
            await asyncio.sleep(POLL_INTERVAL)
    return [
        Value(STALL, ring, 1_000 * run.stalls[name]),
        Value(ELECTIONS, ring, cluster.term() - term),
    ]


def expiries(sizes: Sizes, data: Path) -> list[Value]:
    """Measure each ring on a cluster of its own. Raises BenchError."""

    async def measure(cluster: TimedCluster, ring: str) -> list[Value]:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIMEOUT)) as http:
            run = Run(cluster, http, is_short=False)
            for attempt in range(ATTEMPTS):
                ttl = sizes.ttl * 2**attempt
                if values := await _expire(run, cluster, ring, count=sizes.expiring, ttl=ttl):
                    return values
        raise BenchError(f"{sizes.expiring} members did not join a ring within {ttl:g} s")

    found: list[Value] = []
    with data_folder(data, anywhere=True) as folder:
        for number, ring in enumerate(sizes.expiring_rings):
            cluster = _DefaultCluster(folder / str(number))
            with running([cluster]):
                found += asyncio.run(measure(cluster, ring))
    return found
