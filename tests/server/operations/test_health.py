"""Problems and metrics about work that needs an operator."""

import time
from math import inf
from typing import Any

import pytest

from raftcoord.commands import (
    CallbackNote,
    NoteCallbacks,
    RecordBackup,
)
from raftcoord.machine.machine import Machine
from raftcoord.server.config.sections import HealthConfig
from raftcoord.server.gateway import handoff_ages
from raftcoord.server.operations.health.backlog import LISTED_HANDOFFS
from tests.memory import kept_entries
from tests.server.harness import Harness, in_loop, served
from tests.server.operations.health_helpers import (
    DOWN,
    Clock,
    configure,
    join,
    metric,
    owe_handoff,
    problems,
)
from tests.server.operations.members_helpers import member, status
from tests.server.operations.stuck_sagas import ERROR, OPEN, UNDOING, apply, stuck_sagas


async def acknowledge(server: Harness, ring: str, body: dict[str, int]) -> None:
    assert (await server.post(f"/v1/rings/{ring}/members/a/ack", body)).status == 200


@in_loop
async def test_an_overdue_handoff_is_reported_until_it_is_acknowledged() -> None:
    async with served() as server:
        clock = Clock(server)
        clock.now = 1_000
        body = await owe_handoff(server, "jobs")
        clock.now += 9
        assert await problems(server) == []
        assert await metric(server, "handoffs_owed") == 1
        clock.now += 231
        (problem,) = await problems(server)
        who = f"member a (session {body['session']}) of ring jobs"
        assert problem.startswith(f"{who} has owed a handoff for 4 min")
        assert await metric(server, "handoff_age_seconds") == 240
        assert await metric(server, "problems") == 1
        await acknowledge(server, "jobs", body)
        assert await problems(server) == []
        assert await metric(server, "handoff_age_seconds") == 0


@in_loop
async def test_later_changes_do_not_reset_the_age_of_a_handoff(monkeypatch) -> None:
    monkeypatch.setattr(handoff_ages, "SLACK", 0)
    async with served() as server:
        clock = Clock(server)
        await owe_handoff(server, "jobs")
        for number in range(20):
            clock.now += 1
            await server.put(f"/v1/rings/other/members/m{number}", {})
        await join(server, "jobs", "c")
        assert await metric(server, "handoff_age_seconds") == 20
        assert kept_entries(server.gateway.handoff_ages) <= 6


@in_loop
async def test_a_member_that_keeps_up_with_changes_is_not_overdue() -> None:
    async with served() as server:
        clock = Clock(server)
        body = await owe_handoff(server, "jobs")
        for name in "cdef":
            clock.now += 6
            later = await join(server, "jobs", name)
            await acknowledge(server, "jobs", body)
            body["version"] = later["version"]
            assert not [text for text in await problems(server) if text.startswith("member a ")]


@in_loop
async def test_a_handoff_that_a_snapshot_brought_counts_from_then() -> None:
    async with served() as source, served() as server:
        clock = Clock(server)
        await owe_handoff(source, "jobs")
        clock.now = 1_000
        server.machine.restore(source.machine.pack())
        server.gateway.resync()
        clock.now += 30
        assert await metric(server, "handoff_age_seconds") == 30


@in_loop
async def test_handoffs_beyond_the_listed_ones_are_counted() -> None:
    async with served() as server:
        clock = Clock(server)
        for number in range(LISTED_HANDOFFS + 2):
            await owe_handoff(server, f"r{number}")
            clock.now += 20
        *listed, rest = await problems(server)
        assert (len(listed), " of ring r0 " in listed[0]) == (LISTED_HANDOFFS, True)
        assert rest.endswith("handoff: 2")
        configure(server, health=HealthConfig(max_handoff_age=0))
        assert await problems(server) == []


@in_loop
async def test_stuck_sagas_are_problems_even_after_a_restart() -> None:
    async with served() as server:
        stuck_sagas(server)
        Clock(server)  # this node has not seen the sagas begin
        failing, long_open, lost = await problems(server)
        assert f"failing: 2; the oldest is {OPEN}, at participant payment ({ERROR})" in failing
        assert long_open.startswith(f"transaction {OPEN} has been open for 2 d")
        assert lost.startswith("transactions that a restore interrupted: 1;")
        assert await metric(server, "transactions_failing") == 2
        assert await metric(server, "transaction_age_seconds", state="open") >= 2 * 86_400
        configure(server, health=HealthConfig(max_transaction_age=0))
        assert await problems(server) == [failing, lost]


@pytest.mark.parametrize(
    ("attempts", "error"),
    [(2, ERROR), (9, "the response status was 202"), (9, "the response was ONGOING")],
)
@in_loop
async def test_a_brief_failure_or_a_slow_step_is_no_problem(attempts: int, error: str) -> None:
    async with served() as server:
        stuck_sagas(server)
        await server.post(f"/v1/transactions/{UNDOING}/forget")
        apply(server, NoteCallbacks((CallbackNote(OPEN, "payment", attempts, 1, error, True),)))
        assert await metric(server, "callbacks_failing") == 1
        assert await metric(server, "transactions_failing") == 0


@in_loop
async def test_a_large_survey_is_reused(monkeypatch) -> None:
    monkeypatch.setattr("raftcoord.server.operations.health.backlog.ROWS_PER_SECOND", 0.001)
    async with served() as server:
        body = await owe_handoff(server, "jobs")
        assert await metric(server, "handoffs_owed") == 1
        await acknowledge(server, "jobs", body)
        assert await metric(server, "handoffs_owed") == 1


@in_loop
async def test_names_that_the_caller_may_not_read_are_hidden() -> None:
    async with served() as server:
        stuck_sagas(server)
        clock = Clock(server)
        await owe_handoff(server, "secret")
        clock.now += 20
        begun = await server.post("/v1/access:begin", {"identity": "admin"})
        admin = {"Authorization": f"Bearer {begun.json()['credential']}"}
        rules = [{"verb": "read", "kind": "cluster"}]
        await server.request("PUT", "/v1/roles/monitor", {"rules": rules}, admin)
        await server.request("PUT", "/v1/identities/monitor", {"roles": ["monitor"]}, admin)
        made = await server.request("POST", "/v1/identities/monitor/credentials", {}, admin)
        monitor = {"Authorization": f"Bearer {made.json()['credential']}"}
        full, redacted = [(await server.get("/v1/cluster", one)).json() for one in (admin, monitor)]
        assert len(full["problems"]) == len(redacted["problem_records"])
        for name in ("secret", "payment", ERROR):
            assert (name in str(full), name in str(redacted)) == (True, False)
        assert (await server.request("POST", "/v1/snapshot/saved", None, monitor)).status == 403


@in_loop
async def test_the_age_of_the_backup_is_a_problem_only_above_a_configured_maximum() -> None:
    async with served() as server:
        assert (await problems(server), await metric(server, "backup_age_seconds")) == ([], inf)
        configure(server, health=HealthConfig(max_backup_age=86_400))
        assert (await problems(server))[0].startswith("no backup is recorded")
        apply(server, RecordBackup(round((time.time() - 3 * 86_400 - 60) * 1000)))
        assert (await problems(server))[0].startswith("no backup has been saved for 3 d")
        assert (await server.post("/v1/snapshot/saved")).status == 200
        assert await problems(server) == []
        restarted = Machine()
        restarted.restore(server.machine.pack())
        assert restarted.backups.last == server.machine.backups.last


@pytest.mark.parametrize(
    ("peers", "tolerated", "reported"),
    [
        ([], 0, False),
        ([member(), member()], 1, False),
        ([member(), DOWN], 0, True),
        ([member(full=True), member(), member(voter=False)], 0, True),
        ([member(), member(), member(), DOWN], 1, False),
        ([DOWN, DOWN], -1, False),
    ],
)
@in_loop
async def test_tolerated_failures(peers: list[Any], tolerated: int, reported: bool) -> None:
    known = status(peers={f"n{at}": peer for at, peer in enumerate(peers, 2)})
    async with served() as server:
        configure(server, status=lambda: known)
        view = (await server.get("/v1/cluster")).json()
        assert view["tolerated_failures"] == await metric(server, "tolerated_failures") == tolerated
        assert ("tolerates no further failure" in str(view["problems"])) == reported
