"""Runs the sections of the stall scenario, and reports their stalls."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import aiohttp

from bench.errors import BenchError
from bench.folders import data_folder
from bench.scenarios.stalls import grpc, keys, routes, sagas, states
from bench.scenarios.stalls.run import Run, TimedCluster
from bench.systems.nodes import running

LIMIT = 0.1
"""Processor seconds that one turn may take: a quarter of the shortest election timeout."""

Section = Callable[[Run], Awaitable[None]]


def measure(
    cluster: TimedCluster,
    sections: Sequence[Section],
    say: Callable[[str], None],
    *,
    is_short: bool,
) -> dict[str, float]:
    """Return the longest stall of each case in seconds. Raises BenchError."""

    async def run_all() -> dict[str, float]:
        connector, timeout = aiohttp.TCPConnector(limit=0), aiohttp.ClientTimeout(total=600)
        async with aiohttp.ClientSession(connector=connector, timeout=timeout) as http:
            run = Run(cluster, http, is_short)
            for section in sections:
                known = set(run.stalls)
                await section(run)
                longest = max(run.stalls[label] for label in set(run.stalls) - known)
                say(f"{section.__name__}: longest stall {longest * 1000:.0f} ms")
            return run.stalls

    with running([cluster]):
        return asyncio.run(run_all())


def stalls(
    data: Path, say: Callable[[str], None], *, is_short: bool, only: Sequence[str] = ()
) -> dict[str, float]:
    """Measure all routes, and unless `is_short`, the large states on further clusters.

    Args:
        only: endings of the names of the sections to run; empty for all.

    Raises:
        BenchError: a request failed, or no section was selected.
    """
    found: dict[str, float] = {}
    parts = (routes.SECTIONS, states.SECTIONS, keys.SECTIONS, grpc.SECTIONS, sagas.SECTIONS)
    with data_folder(data, anywhere=True) as folder:
        for number, part in enumerate(parts[:1] if is_short else parts):
            if chosen := [one for one in part if one.__name__.endswith(tuple(only) or "")]:
                kind = sagas.ImpatientCluster if part is sagas.SECTIONS else TimedCluster
                found |= measure(kind(folder / str(number)), chosen, say, is_short=is_short)
    if not found:
        raise BenchError(f"--stalls has no cases for {', '.join(only)}; try --only keys")
    return found


def report(found: dict[str, float]) -> int:
    """Print the cases, the longest stall last. Return 1 if it exceeds the limit."""
    for label in sorted(found, key=found.__getitem__):
        print(f"{found[label] * 1000:6.1f} ms  {label}")
    longest = max(found.values())
    verdict = "TOO LONG" if longest > LIMIT else "fine"
    print(f"longest stall of {len(found)} cases: {longest:.3f} s, at most {LIMIT:g}: {verdict}")
    return int(longest > LIMIT)
