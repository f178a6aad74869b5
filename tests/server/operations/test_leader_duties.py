"""Entries that the leader creates: merged keepalives and clock advances."""

import asyncio

from raftcoord.commands import (
    AcquireLock,
    AdvanceClock,
    ClockAdvanced,
    Envelope,
    KeepAlive,
    KeptAlive,
    OpenSession,
    decode,
    encode,
)
from raftcoord.consensus.raft.pending import Done, Outcome
from raftcoord.machine import Machine
from raftcoord.server.gateway.gateway import Gateway
from raftcoord.server.operations.leader_duties import advance_payload, merge_keepalives
from raftcoord.testing.node import LocalNode
from tests.server.harness import in_loop


class GatheringNode(LocalNode):
    """Node that merges keepalives into one entry, as a leader does."""

    def __init__(self, machine: Machine) -> None:
        super().__init__(machine)
        self.waiting: list[tuple[bytes, Done]] = []

    def propose(
        self,
        payload: bytes,
        done: Done,
        *,
        priority: bool = False,
        gather: bool = False,
        mark: str = "",
    ) -> None:
        if gather:
            self.waiting.append((payload, done))
        else:
            super().propose(payload, done, priority=priority)

    def append_gathered(self) -> Outcome:
        outcomes: list[Outcome] = []
        merged = merge_keepalives([payload for payload, _ in self.waiting])
        assert merged is not None
        self.append(merged, outcomes.append)
        for _, done in self.waiting:
            done(outcomes[0])
        return outcomes[0]


@in_loop
async def test_each_gateway_finds_its_own_sessions_in_the_answer() -> None:
    machine = Machine()
    node = GatheringNode(machine)
    gateways = [Gateway(machine), Gateway(machine)]
    for number, gateway in enumerate(gateways):
        gateway.open(node, f"n{number}", 1)
    for ttl in (10_000, 20_000, 30_000):
        node.append(encode(Envelope("", 0, 0, 0, "", OpenSession(ttl))))
    requests = [(0, 2), (0, 1), (1, 3), (1, 2), (1, 99)]
    tasks = [
        asyncio.create_task(gateways[at].submit(KeepAlive((session,)))) for at, session in requests
    ]
    while len(node.waiting) < 2:
        await asyncio.sleep(0.001)
    outcome = node.append_gathered()
    replies = [(await task).reply for task in tasks]
    assert replies == [KeptAlive((left,)) for left in (20_000, 10_000, 30_000, 20_000, None)]
    assert outcome.reply == KeptAlive((20_000, 10_000, 30_000, 20_000, None), (2, 1, 3, 2, 99))


def test_merged_keepalives_have_no_request_id() -> None:
    """It may be executed again, and must never get another request's stored reply."""
    both = [encode(Envelope("n1", 1, n, n, "", KeepAlive((n, "x")))) for n in (1, 2)]
    payload = merge_keepalives(both)
    assert payload is not None
    merged = decode(payload)
    assert (merged.seq, merged.command) == (0, KeepAlive((1, "x", 2, "x")))


def test_other_commands_are_not_merged() -> None:
    kept = encode(Envelope("n1", 1, 1, 1, "", KeepAlive((1,))))
    other = encode(Envelope("n1", 1, 2, 1, "", OpenSession(5_000)))
    assert merge_keepalives([kept, other]) is None
    assert merge_keepalives([kept, b"\x80"]) is None


def test_advancing_the_clock_expires_leases() -> None:
    machine = Machine()
    acquire = AcquireLock("a", "w", ttl=1_000)
    machine.apply(1, 1, 1_000, encode(Envelope("n1", 1, 1, 1, "", acquire)))
    assert machine.next_deadline() == 2_000
    applied = machine.apply(2, 1, 2_000, advance_payload(1))
    assert applied.reply == ClockAdvanced(2_000)
    assert [event.kind for event in applied.events] == ["lock.released"]


def test_advancing_the_clock_has_no_effect_in_another_term() -> None:
    machine = Machine()
    machine.apply(1, 2, 1_000, advance_payload(1))
    assert machine.clock == 0
    command = decode(advance_payload(7)).command
    assert command == AdvanceClock(7)
