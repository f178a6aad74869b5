"""Workers that claim the runs of a `Saga` from a large backlog, through a change of the leader."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from itertools import count
from typing import Any

from bench.errors import BenchError
from bench.scenarios.stalls.run import Call, Run, TimedCluster
from bench.scenarios.stalls.states import open_sessions
from bench.scenarios.stalls.timed_node import IDLE_QUEUE
from raftcoord.server.runs.due_runs import MAX_VERSIONS

RUNS = 100_000
CLAIMS = 500
BEGUN_PER_FRAME = 500
LIFETIME = 150
"""Seconds from the first begin until all runs time out. The earlier cases take about half."""
PREFIX = "steps/order/"
STEPS = ("reserve", "charge", "ship")

_owners = count()


class ImpatientCluster(TimedCluster):
    """Nodes with the default election timeout, so that a stall would cause an election."""

    raft_settings = ""


async def _begin_backlog(run: Run, deadline: float) -> None:
    waiting = list(range(RUNS))
    while waiting:
        numbers, waiting = waiting[:BEGUN_PER_FRAME], waiting[BEGUN_PER_FRAME:]
        body = {"participants": STEPS, "ask": "in_order", "timeout": _seconds_until(deadline)}
        statuses = await run.frame(
            [[n, "POST", "/v1/runs", {**body, "key": f"{PREFIX}{n}"}] for n in numbers]
        )
        if statuses != [200] * len(numbers):
            raise BenchError(f"the begins of runs got the statuses {set(statuses)}")


def _seconds_until(deadline: float) -> float:
    seconds = round(deadline - time.monotonic(), 3)
    if seconds <= 1:
        raise BenchError(f"the cases took over {LIFETIME} s, so the runs timed out too early")
    return seconds


async def _claim(
    run: Run, fields: Callable[[int], dict[str, Any]], claims: int = CLAIMS
) -> list[tuple[dict[str, Any], Any]]:
    """Send claims at once, with the fields for each number. Return the holders and their runs."""
    (session,) = await open_sessions(run, 1)
    holders = [
        {"prefix": PREFIX, "session": session, "owner": str(next(_owners))} for _ in range(claims)
    ]
    calls = [
        Call("POST /v1/runs:claim", body=holder | fields(number))
        for number, holder in enumerate(holders)
    ]
    replies = await run.together(calls, claims)
    return [(holder, reply["run"]) for holder, reply in zip(holders, replies, strict=True)]


def _require_distinct(runs: list[Any]) -> None:
    found = {one["transaction"]["id"] for one in runs if one is not None}
    if len(found) != CLAIMS:
        raise BenchError(f"{CLAIMS} claims got {len(found)} different runs")


async def _execute(run: Run, holder: dict[str, Any], claimed: Any) -> Any:
    """Send the steps of a run, and return the next run."""
    for step in STEPS:
        body = {**holder, "token": claimed["token"], "participant": step, "vote": "commit"}
        body["next"] = step == STEPS[-1]
        names = [claimed["transaction"]["id"]]
        reply = await run.send(Call("POST /v1/transactions/{id}/steps", names, body))
    return reply["next"]


def _other_steps(number: int) -> dict[str, Any]:
    """Return the functions of one of the most sets of workers that a saga can have."""
    return {"steps": [f"other{number % MAX_VERSIONS}"]}


async def _has_open_runs(run: Run) -> bool:
    page = await run.send(Call("GET /v1/transactions", query={"state": "open", "limit": 1}))
    return bool(page["transactions"] or page["next"])


async def sagas(run: Run) -> None:
    deadline, term = time.monotonic() + LIFETIME, run.term()
    async with run.case("100,000 runs begin"):
        await _begin_backlog(run, deadline)
    _require_no_election(run, term)
    async with run.case("100,000 runs: the leader is killed, and 500 claims reach the new one"):
        former = run.kill_leader()
        term = run.term()
        claimed = await _claim(run, lambda _: {"wait": 60})
        _require_distinct([one for _, one in claimed])
    async with run.case("100,000 runs: 500 workers finish one, and get the next"):
        _require_distinct(await asyncio.gather(*(_execute(run, *pair) for pair in claimed)))
    async with run.case("100,000 runs: the former leader starts again"):
        run.start(former)
    async with run.case("100,000 runs: 500 claims with different prefixes wait"):
        await _claim(run, lambda number: {"prefix": f"steps/{number}/", "wait": 3})
    # Workers that lack a step get its runs after `UNKNOWN_STEP_DELAY`.
    async with run.case("100,000 runs become due at once for 500 claims in 8 queues"):
        claimed = await _claim(run, lambda number: {**_other_steps(number), "wait": 60})
        _require_distinct([one for _, one in claimed])
    _seconds_until(deadline)
    async with run.case("100,000 runs in 8 queues time out at once"):
        while time.monotonic() < deadline or await _has_open_runs(run):
            await _claim(run, _other_steps, MAX_VERSIONS)  # keeps the queues in use
            await asyncio.sleep(1)
    async with run.case("100,000 runs: 500 claims without a wait follow the timeouts"):
        await _claim(run, _other_steps)
    async with run.case("8 queues of 100,000 runs are dropped"):
        await asyncio.sleep(2 * IDLE_QUEUE + 1)
    _require_no_election(run, term)


def _require_no_election(run: Run, term: int) -> None:
    if (now := run.term()) != term:
        raise BenchError(f"the backlog caused an election: the term rose from {term} to {now}")


SECTIONS = (sagas,)
