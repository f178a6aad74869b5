"""When a gateway proposes its batches. Time is virtual, and a commit takes a fixed time."""

import asyncio
from random import Random
from statistics import mean

import pytest

from raftcoord.commands import AcquireLock, KeepAlive, OpenSession, ReleaseLock
from raftcoord.errors import Overloaded
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.gateway.group_commit import BUSY, MAX_LINGER, MAX_WAIT, GroupCommit
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult
from raftcoord.server.gateway.pending_commands import BATCH
from tests.server.gateway.group_commit_helpers import COMMIT, committing_in, in_virtual_time
from tests.server.gateway.helpers import opened
from tests.server.harness import sent, until


async def latency(gateway: Gateway, after: float) -> float:
    """Submit a command after a pause; return the seconds until its reply."""
    await asyncio.sleep(after)
    now = asyncio.get_running_loop().time
    began = now()
    await gateway.submit(OpenSession(60_000))
    return now() - began


@in_virtual_time
async def test_clients_that_send_request_after_request_share_each_entry() -> None:
    gateway, node = committing_in(COMMIT)

    async def client(number: int) -> None:
        for _ in range(20):
            await latency(gateway, number * 0.000_05)

    await asyncio.gather(*map(client, range(16)))
    assert [len(sent([entry])) for entry in node.entries].count(16) >= 18


@in_virtual_time
async def test_clients_in_one_slow_process_share_each_entry() -> None:
    gateway, node = committing_in(COMMIT)
    process = asyncio.Lock()

    async def client() -> None:
        for _ in range(20):
            await gateway.submit(OpenSession(60_000))
            async with process:
                await asyncio.sleep(0.000_2)

    await asyncio.gather(*(client() for _ in range(64)))
    assert [len(sent([entry])) for entry in node.entries].count(64) == 20


@in_virtual_time
async def test_node_that_is_not_scheduled_in_time_keeps_lingering() -> None:
    """It finds its timer expired, and reads the waiting requests in the same turn."""
    group_commit = GroupCommit(asyncio.get_running_loop(), lambda: None)
    for batch in (object() for _ in range(3)):
        group_commit.proposed(batch, 16)
        group_commit.completed(batch, 16)
        assert group_commit.delays(1)
        await asyncio.sleep(2 * MAX_LINGER)
        assert not group_commit.delays(1)


@in_virtual_time
async def test_lingering_allows_for_the_start_of_claimed_runs() -> None:
    for runs in 0, 8, 1_000:
        group_commit, batch = GroupCommit(asyncio.get_running_loop(), lambda: None), object()
        group_commit.proposed(batch, 8)
        group_commit.completed(batch, 8)
        for _ in range(runs):
            group_commit.run_claimed()
        await asyncio.sleep(0.006)
        assert group_commit.delays(7) == bool(runs)
        await asyncio.sleep(MAX_LINGER - 0.005)
        assert not group_commit.delays(7)


@in_virtual_time
async def test_few_clients_never_wait() -> None:
    gateway, _ = committing_in(COMMIT)
    for _ in range(5):
        took = await asyncio.gather(*(latency(gateway, n * 0.000_2) for n in range(BUSY - 1)))
        assert max(took) == pytest.approx(COMMIT)


async def contend(gateway: Gateway, hold: float) -> tuple[list[int], list[float]]:
    """Let five clients take one lock in turns. Return the holders, and each release's latency."""
    holders, releases = [], []

    async def client(number: int) -> None:
        for _ in range(40):
            result = await gateway.submit(AcquireLock("a", str(number), ttl=60_000, wait=60_000))
            holders.append(number)
            await asyncio.sleep(hold)
            began = gateway.loop.time()
            await gateway.submit(ReleaseLock("a", str(number), result.reply.token))
            releases.append(gateway.loop.time() - began)
            await asyncio.sleep(0.000_1)

    await asyncio.gather(*map(client, range(5)))
    return holders, releases


@in_virtual_time
async def test_a_hand_over_takes_one_entry_and_waiters_keep_their_places() -> None:
    gateway, node = committing_in(COMMIT)
    holders, _ = await contend(gateway, 0.000_3)
    assert holders == [0, 1, 2, 3, 4] * 40
    assert len(node.entries) < 1.2 * len(holders)


@in_virtual_time
async def test_holders_that_work_for_long_release_without_delay() -> None:
    gateway, _ = committing_in(COMMIT)
    _, releases = await contend(gateway, 0.1)
    assert max(releases) == pytest.approx(COMMIT)


@in_virtual_time
async def test_a_slow_commit_delays_the_next_batch_only_briefly() -> None:
    gateway, _ = committing_in(0.1)
    took = await asyncio.gather(*(latency(gateway, n * 0.001) for n in range(50)))
    assert max(took) == pytest.approx(0.1 + MAX_WAIT)


@in_virtual_time
async def test_independent_clients_pay_little_for_lingering() -> None:
    """Waiting for the previous batch takes half a commit on average."""
    gateway, _ = committing_in(COMMIT)
    random = Random(1)
    took = await asyncio.gather(*(latency(gateway, random.random()) for _ in range(4_000)))
    assert mean(took) < 1.6 * COMMIT


@in_virtual_time
async def test_independent_clients_at_a_high_rate_do_not_make_batches_grow() -> None:
    gateway, _ = committing_in(COMMIT)
    random = Random(1)
    took = await asyncio.gather(*(latency(gateway, random.random() / 4) for _ in range(4_000)))
    assert mean(took) < 2 * COMMIT


@in_virtual_time
async def test_a_full_batch_does_not_wait() -> None:
    gateway, _ = committing_in(COMMIT)
    later = [latency(gateway, COMMIT / 2) for _ in range(BATCH)]
    assert max(await asyncio.gather(latency(gateway, 0), *later)) == pytest.approx(COMMIT)


@in_virtual_time
async def test_priority_commands_of_a_rejected_batch_are_retried_alone() -> None:
    """With the next ordinary commands they would be rejected again."""
    gateway, node = opened()
    node.faults.append("overloaded")
    outcomes: list[CommandOutcome] = []

    def retry(outcome: CommandOutcome) -> None:
        outcomes.append(outcome)
        gateway.send(OpenSession(2_000), outcomes.append)

    gateway.send(OpenSession(2_000), retry)
    gateway.send(KeepAlive(()), outcomes.append)
    await until(lambda: len(outcomes) == 3)
    assert [type(outcome) for outcome in outcomes] == [Overloaded, CommandResult, CommandResult]
    assert [one.command for one in sent(node.entries[:1])] == [KeepAlive(())]


@in_virtual_time
async def test_every_kind_of_waiting_client_is_reported_to_consensus() -> None:
    """Otherwise the leader would defer the entries that the client waits for."""
    gateway, _ = opened()
    await gateway.submit(AcquireLock("a", "first", ttl=60_000))
    for wait in (
        gateway.submit(AcquireLock("a", "second", ttl=60_000, wait=60_000)),
        gateway.decisions.wait(1, 60, ""),
        gateway.reads.wait_for_revision(1_000, 60),
    ):
        await until(lambda: not gateway.has_waiters())
        task = asyncio.create_task(wait)
        await asyncio.sleep(1)
        assert gateway.has_waiters()
        task.cancel()
    await until(lambda: not gateway.has_waiters())
    gateway.watches.open("", 0, "")
    assert gateway.has_waiters()
