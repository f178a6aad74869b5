"""The gateway under faults: every request gets one response, and nothing is executed twice."""

import asyncio

import pytest

from raftcoord.commands import KeepAlive, OpenSession
from raftcoord.errors import NoLeader, OutcomeUnknown, Overloaded, StorageFull
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.gateway.pending_commands import WINDOW, PendingCommands
from raftcoord.testing.node import Fault
from tests.server.gateway.helpers import opened
from tests.server.harness import in_loop, sent, served, until

pytestmark = pytest.mark.usefixtures("each_path")


FAULTS: list[list[Fault]] = [
    ["answer-lost"],
    ["lost"],
    ["no-leader"],
    ["no-leader", "no-leader", "answer-lost", "no-leader", "lost"],
    ["answer-lost", "overloaded"],
    ["answer-lost", "storage-full", "answer-lost"],
    ["lost", "answer-lost", "no-leader"],
]


@pytest.mark.parametrize("faults", FAULTS)
@in_loop
async def test_a_command_is_executed_once_whatever_happens_on_the_way(faults: list[Fault]) -> None:
    async with served() as server:
        server.node.faults.extend(faults)
        assert (await server.post("/v1/sessions", {"ttl": 10})).json()["id"] == 1
        assert server.node.proposed == len(faults) + 1
        assert {one.seq for one in sent(server.node.entries)} == {1}
        assert (await server.post("/v1/sessions", {"ttl": 10})).json()["id"] == 2


@pytest.mark.parametrize("faults", FAULTS)
@in_loop
async def test_a_caller_gets_its_grant_once_whatever_happens_on_the_way(
    faults: list[Fault],
) -> None:
    async with served() as server:
        server.node.faults.extend(faults)
        taken = await server.acquire("a", "w")
        assert (taken.status, taken.json()["token"]) == (200, 1)
        assert {one.seq for one in sent(server.node.entries)} == {1}
        server.node.faults.clear()
        # Token 2 shows that the first acquire was granted only once.
        await server.post("/v1/locks/a/release", {"owner": "w", "token": 1})
        assert (await server.acquire("a", "w")).json()["token"] == 2


@in_loop
async def test_a_retried_simple_lock_does_not_conflict_with_itself() -> None:
    async with served() as server:
        server.node.faults.append("answer-lost")
        assert (await server.get("/lock?key=k&expire=5&value=v")).status == 200
        server.node.faults.append("answer-lost")
        assert (await server.get("/lock?key=k&expire=0&value=v")).status == 200


@pytest.mark.parametrize(
    ("fault", "status", "slug"),
    [("overloaded", 503, "overloaded"), ("storage-full", 503, "storage-full")],
)
@in_loop
async def test_a_rejected_proposal_fails_immediately(fault: Fault, status: int, slug: str) -> None:
    async with served() as server:
        server.node.faults.append(fault)
        reply = await server.acquire("a", "w")
        assert (reply.status, reply.json()["type"]) == (status, slug)
        assert int(reply.headers["retry-after"]) >= 1
        assert server.node.proposed == 1


@in_loop
async def test_without_a_leader_a_command_fails_unexecuted() -> None:
    gateway, node = opened()
    node.has_leader = False
    with pytest.raises(NoLeader):
        await gateway.submit(OpenSession(2_000), timeout=0.05)
    node.has_leader = True
    gateway.leader_changed()
    await asyncio.sleep(0)
    assert node.entries == []
    assert len(gateway.submissions) == 0


@in_loop
async def test_a_new_leader_triggers_an_immediate_retry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftcoord.server.gateway.pending_commands.MIN_BACKOFF", 1_000.0)
    monkeypatch.setattr("raftcoord.server.gateway.pending_commands.MAX_BACKOFF", 1_000.0)
    gateway, node = opened()
    node.has_leader = False
    waiting = asyncio.create_task(gateway.submit(OpenSession(2_000)))
    await until(lambda: bool(gateway.submissions._parked))
    node.has_leader = True
    gateway.leader_changed()
    settled = await waiting
    assert isinstance(settled, CommandResult)
    assert node.proposed == 2


@in_loop
async def test_a_parked_command_is_retried_after_the_backoff() -> None:
    gateway, node = opened()
    node.has_leader = False
    waiting = asyncio.create_task(gateway.submit(OpenSession(2_000)))
    await until(lambda: bool(gateway.submissions._parked))
    node.has_leader = True
    assert isinstance(await waiting, CommandResult)


@pytest.mark.parametrize("faults", [["silent"], ["lost"] * 10_000, ["lost", "silent"]])
@in_loop
async def test_a_timeout_after_an_attempt_is_an_unknown_outcome(faults: list[Fault]) -> None:
    gateway, node = opened()
    node.faults.extend(faults)
    with pytest.raises(OutcomeUnknown):
        await gateway.submit(OpenSession(2_000), timeout=0.05)
    assert len(gateway.submissions) == 0


@in_loop
async def test_unknown_then_no_leader_stays_unknown() -> None:
    gateway, node = opened()
    node.faults.append("answer-lost")
    waiting = asyncio.create_task(gateway.submit(OpenSession(2_000), timeout=0.1))
    await until(lambda: bool(node.entries))
    node.has_leader = False
    with pytest.raises(OutcomeUnknown):
        await waiting


@in_loop
async def test_an_outcome_after_the_timeout_is_ignored() -> None:
    gateway, node = opened()
    node.hold()
    with pytest.raises(OutcomeUnknown):
        await gateway.submit(OpenSession(2_000), timeout=0.02)
    node.resume()
    assert len(node.entries) == 1
    assert len(gateway.submissions) == 0


@in_loop
async def test_low_is_the_lowest_number_without_an_answer() -> None:
    gateway, node = opened()
    node.hold()
    first = asyncio.create_task(gateway.submit(OpenSession(2_000)))
    await until(lambda: node.proposed == 1)
    assert node.held is not None
    lost = node.held.pop()
    node.resume()
    for _ in range(3):
        await gateway.submit(OpenSession(2_000))
    node.faults.append("lost")
    lost()
    await first
    await gateway.submit(OpenSession(2_000))
    envelopes = sent(node.entries)
    lows = dict(sorted((envelope.seq, envelope.low) for envelope in envelopes))
    assert list(lows.values())[:2] == [1, 1]
    last = envelopes[-1]
    assert last.low == last.seq


@in_loop
async def test_the_machine_keeps_few_answers_of_a_busy_gateway() -> None:
    gateway, node = opened()
    for _ in range(50):
        await asyncio.gather(*(gateway.submit(OpenSession(2_000)) for _ in range(20)))
    assert len(node.machine.dedup.replies.rows) <= 40


@in_loop
async def test_pending_commands_are_limited_separately_by_priority() -> None:
    gateway, node = opened(max_in_flight=3)
    node.hold()
    waiting = [asyncio.create_task(gateway.submit(OpenSession(2_000))) for _ in range(3)]
    await until(lambda: len(gateway.submissions) == 3)
    with pytest.raises(Overloaded):
        await gateway.submit(OpenSession(2_000))
    keepalive = asyncio.create_task(gateway.submit(KeepAlive(())))
    await until(lambda: len(gateway.submissions) == 4)
    node.resume()
    await asyncio.gather(keepalive, *waiting)
    assert isinstance(await gateway.submit(OpenSession(2_000)), CommandResult)


@in_loop
async def test_sequence_numbers_stay_within_the_window() -> None:
    gateway, node = opened()
    submissions: PendingCommands = gateway.submissions
    node.faults.extend(["silent"])
    stuck = asyncio.create_task(gateway.submit(OpenSession(2_000)))
    await until(lambda: node.proposed == 1)
    submissions._next = WINDOW + 1
    with pytest.raises(Overloaded):
        await gateway.submit(OpenSession(2_000))
    stuck.cancel()


@in_loop
async def test_a_full_disk_is_a_refusal_with_a_reason() -> None:
    gateway, node = opened()
    node.faults.append("storage-full")
    with pytest.raises(StorageFull):
        await gateway.submit(OpenSession(2_000))
    assert isinstance(await gateway.submit(OpenSession(2_000)), CommandResult)


@in_loop
async def test_a_command_completes_after_its_client_disconnects() -> None:
    async with served() as server:
        server.node.hold()
        connection = await server.connect()
        connection.send("POST", "/v1/sessions", {"ttl": 10})
        await until(lambda: len(server.gateway.submissions) == 1)
        connection.close()
        await until(lambda: server.open_connections == 0)
        server.node.resume()
        assert len(server.gateway.submissions) == 0
        assert (await server.get("/v1/sessions/1")).status == 200


@in_loop
async def test_a_gateway_that_stops_takes_nothing_new() -> None:
    async with served() as server:
        server.node.hold()
        waiting = asyncio.create_task(server.post("/v1/sessions", {"ttl": 10}))
        await until(lambda: len(server.gateway.submissions) == 1)
        server.gateway.close()
        late = await server.post("/v1/sessions", {"ttl": 10})
        assert (late.status, late.json()["reason"]) == (503, "stopping")
        server.node.resume()
        assert (await waiting).status == 200


@in_loop
async def test_a_failing_callback_does_not_affect_other_commands() -> None:
    gateway, node = opened()
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: None)
    outcomes: list[object] = []
    gateway.send(OpenSession(2_000), lambda ended: 1 // 0)  # type: ignore[arg-type,return-value]
    gateway.send(OpenSession(2_000), outcomes.append)
    await until(lambda: len(node.entries) > 0 and bool(outcomes))
    assert isinstance(outcomes[0], CommandResult)
    assert not len(gateway.submissions)


@in_loop
async def test_a_bug_while_commands_are_sent_does_not_stop_consensus(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    gateway, node = opened()
    monkeypatch.setattr(gateway.submissions, "before_batch", lambda: 1 // 0)
    monkeypatch.setattr(gateway.submissions, "send", lambda submission: None)
    gateway.submissions._gathered[0].append(None)  # type: ignore[arg-type]
    node.before_turn()
    assert "were not sent" in caplog.text
