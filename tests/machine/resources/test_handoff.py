"""Handoff: in any order of events, at most one member serves a key.

The simulated processes follow the documented protocol, but late and out of order. Each starts to
serve a key when a lookup allows it, stops when it learns that the key has moved, and then
acknowledges that version. The acknowledgement may arrive much later, or twice. A reference model
tracks each key by rehashing all members for every version.
"""

import gc
from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from raftcoord.commands import (
    AcknowledgeRing,
    AdvanceClock,
    AnyCommand,
    CloseSession,
    DeleteRing,
    Envelope,
    JoinRing,
    KeepAlive,
    LeaveRing,
    OpenSession,
    PutRing,
    RingBounds,
    RingChanged,
    encode,
)
from raftcoord.errors import LimitReached, Malformed, RaftcoordError, RingInUse, SessionGone
from raftcoord.machine import Machine
from raftcoord.shared.incremental import finish
from tests.machine.resources.helpers import walked

KEYS = tuple(f"key-{number}" for number in range(16))
MEMBERS = ("a", "b", "c", "d")
POINTS = 3
TTL = 10_000
Owner = tuple[str, int]
"""Member and session."""


@dataclass
class Process:
    """Running incarnation of a member.

    Args:
        serving: key → its token.
        learned: the last version that the process has seen.
    """

    serving: dict[str, int] = field(default_factory=dict)
    learned: int = 0
    sent: list[int] = field(default_factory=list)


@dataclass
class Key:
    """Expected state of one key."""

    owner: Owner | None = None
    since: int = 0
    former: Owner | None = None
    lost: int = 0


class Handover(RuleBasedStateMachine):
    """One ring with its current and former members."""

    def __init__(self) -> None:
        super().__init__()
        self.machine = Machine()
        self.index = self.time = self.version = 0
        self.expires: dict[int, int] = {}
        self.processes: dict[Owner, Process] = {}
        self.keys = {key: Key() for key in KEYS}
        self.tokens: dict[str, tuple[int, Owner]] = {}
        self.do(PutRing("r", POINTS, handoff=True))

    def do(self, command: AnyCommand) -> Any:
        """Stop the processes of expired sessions, then apply a command."""
        for session in [number for number, end in self.expires.items() if end <= self.time]:
            self.end(session)
        self.index += 1
        envelope = Envelope("n", 1, 0, 0, "", command)
        reply = self.machine.apply(self.index, 1, self.time, encode(envelope)).reply
        assert not self.machine.alarms, self.machine.alarms
        self.update_model()
        return reply

    def end(self, session: int) -> None:
        """Stop the processes of a session."""
        del self.expires[session]
        for owner in [owner for owner in self.processes if owner[1] == session]:
            del self.processes[owner]

    # Reference model.

    def owner_in(self, version: int, key: str) -> Owner | None:
        view = self.machine.rings.get("r", version)
        active = {member.id: member for member in view.members if member.state == "active"}
        weights = {name: member.weight for name, member in active.items()}
        order = walked(weights, view.virtual_nodes, key)
        session = active[order[0]].session if order else None
        return None if session is None else (order[0], session)

    def update_model(self) -> None:
        sessions = self.machine.sessions.table.rows
        for version in range(self.version + 1, self.machine.rings.get("r").version + 1):
            for key, known in self.keys.items():
                owner = self.owner_in(version, key)
                if owner == known.owner:
                    continue
                if known.former is None and known.owner and known.owner[1] in sessions:
                    known.former, known.lost = known.owner, version
                if known.former == owner:
                    known.former = None
                known.owner, known.since = owner, version
            self.version = version
        for known in self.keys.values():
            if known.former is not None and known.former[1] not in sessions:
                known.former = None

    # Actions.

    @rule(seconds=st.sampled_from((0, 1, 3, 12)))
    def time_passes(self, seconds: int) -> None:
        self.time += seconds * 1_000

    @precondition(lambda self: len(self.expires) < 5)
    @rule()
    def session_opens(self) -> None:
        self.expires[self.do(OpenSession(TTL)).id] = self.time + TTL

    @precondition(lambda self: self.expires)
    @rule(data=st.data())
    def session_is_kept(self, data: st.DataObject) -> None:
        session = data.draw(st.sampled_from(sorted(self.expires)))
        if self.do(KeepAlive((session,))).expires_in[0] is not None and session in self.expires:
            self.expires[session] = self.time + TTL

    @precondition(lambda self: self.expires)
    @rule(data=st.data())
    def session_closes(self, data: st.DataObject) -> None:
        session = data.draw(st.sampled_from(sorted(self.expires)))
        self.end(session)
        self.do(CloseSession(session))

    @precondition(lambda self: self.expires)
    @rule(
        data=st.data(),
        member=st.sampled_from(MEMBERS),
        weight=st.sampled_from((1.0, 1.0, 0.4, 2.0)),
        state=st.sampled_from(("active", "active", "active", "draining")),
    )
    def member_joins(self, data: st.DataObject, member: str, weight: float, state: Any) -> None:
        session = data.draw(st.sampled_from(sorted(self.expires)))
        reply = self.do(JoinRing("r", member, weight, session=session, state=state))
        if not isinstance(reply, RaftcoordError):
            self.processes.setdefault((member, session), Process())

    @rule(member=st.sampled_from(MEMBERS))
    def member_leaves(self, member: str) -> None:
        self.do(LeaveRing("r", member))

    @precondition(lambda self: self.processes)
    @rule(data=st.data(), key=st.sampled_from(KEYS))
    def process_looks_up(self, data: st.DataObject, key: str) -> None:
        self.look_up(data.draw(st.sampled_from(sorted(self.processes))), key)

    def look_up(self, owner: Owner, key: str) -> None:
        (found,) = self.machine.rings.lookup("r", (key,))
        if found.moving or (found.members[0], found.session) != owner:
            return
        assert found.token is not None
        before = self.tokens.get(key)
        if before is not None:
            assert found.token >= before[0]
            assert found.token > before[0] or owner == before[1]
        self.tokens[key] = found.token, owner
        self.processes[owner].serving[key] = found.token

    @precondition(lambda self: self.processes)
    @rule(data=st.data())
    def process_learns(self, data: st.DataObject) -> None:
        owner = data.draw(st.sampled_from(sorted(self.processes)))
        low = max(self.processes[owner].learned, self.machine.rings.table.rows["r"].first)
        self.learn(owner, data.draw(st.integers(low, self.version)))

    def learn(self, owner: Owner, version: int) -> None:
        process = self.processes[owner]
        for key in [key for key in process.serving if self.owner_in(version, key) != owner]:
            del process.serving[key]
        process.learned = version
        process.sent.append(version)

    @precondition(lambda self: any(process.sent for process in self.processes.values()))
    @rule(data=st.data())
    def acknowledgement_arrives(self, data: st.DataObject) -> None:
        """Deliver any acknowledgement sent so far, possibly again."""
        owners = sorted(owner for owner, process in self.processes.items() if process.sent)
        owner = data.draw(st.sampled_from(owners))
        self.acknowledge(owner, data.draw(st.sampled_from(self.processes[owner].sent)))

    def acknowledge(self, owner: Owner, version: int) -> None:
        member, session = owner
        reply = self.do(AcknowledgeRing("r", member, version, session))
        if isinstance(reply, SessionGone):
            assert session not in self.expires
            return
        assert not isinstance(reply, RaftcoordError)
        for known in self.keys.values():
            if known.former == owner and known.lost <= version:
                known.former = None

    @rule()
    def all_catch_up(self) -> None:
        """Check that every key is served once all members have acknowledged."""
        self.do(AdvanceClock(1))
        for owner in sorted(self.processes):
            self.learn(owner, self.version)
            self.acknowledge(owner, self.version)
        for key, known in self.keys.items():
            for owner in sorted(self.processes):
                self.look_up(owner, key)
            if known.owner is not None and known.owner[1] in self.expires:
                assert key in self.processes[known.owner].serving

    @rule()
    def ring_is_not_taken_away(self) -> None:
        """Check that a ring in use cannot be deleted or rehashed."""
        self.do(AdvanceClock(1))
        used = bool(self.machine.rings.get("r").members) or any(
            known.former for known in self.keys.values()
        )
        if used:
            assert isinstance(self.do(DeleteRing("r")), RingInUse)
            assert isinstance(self.do(PutRing("r", POINTS, hash="xxh64", handoff=True)), RingInUse)

    @rule()
    def machine_is_restored(self) -> None:
        copy = Machine()
        copy.restore(self.machine.pack())
        handoff, other = self.machine.rings.handoff, copy.rings.handoff
        assert handoff.filled == other.filled
        assert handoff.known == other.known
        assert copy.sessions.holdings == self.machine.sessions.holdings
        self.machine = copy

    # Invariants.

    @invariant()
    def no_key_is_served_twice(self) -> None:
        for key in KEYS:
            serving = [owner for owner, process in self.processes.items() if key in process.serving]
            assert len(serving) <= 1, f"{key} is served by {serving}"

    @invariant()
    def state_matches_model(self) -> None:
        incarnations = self.machine.rings.handoff.incarnations.rows
        locate = finish(self.machine.rings.points("r")).algorithm.locate
        for key, known in self.keys.items():
            part = self.machine.rings.handoff.at("r", locate(key.encode()))
            owner, former = (incarnations.get(("r", born)) for born in (part.owner, part.former))
            assert (owner and (owner.member, owner.session)) == known.owner
            assert (former and (former.member, former.session)) == known.former
            if owner is not None:
                assert part.since == known.since
            serves = known.owner and self.machine.sessions.live(known.owner[1]) is not None
            expected = known.owner[0] if known.owner and serves and not known.former else None
            assert self.machine.rings.settled("r", key) == expected


TestHandover = pytest.mark.slow(Handover.TestCase)
TestHandover.settings = settings(max_examples=60, stateful_step_count=50, deadline=None)


def test_garbage_collector_does_not_track_segments() -> None:
    """There is a segment per point: scanning 100,000 would block a node for half a second."""
    machine = Machine()
    commands: tuple[AnyCommand, ...] = (
        OpenSession(TTL),
        PutRing("r", handoff=True),
        JoinRing("r", "a", session=1),
        JoinRing("r", "b", session=1),
    )
    for index, command in enumerate(commands, 1):
        machine.apply(index, 1, 0, encode(Envelope("n", 1, 0, 0, "", command)))
    restored = Machine()
    restored.restore(machine.pack())
    for each in (machine, restored):
        parts = [part for row in each.rings.handoff.parts.rows.values() for part in row]
        assert len(parts) > 100
        assert not any(map(gc.is_tracked, parts))


def test_handoff_members_per_session_are_limited() -> None:
    """All leave in the entry that ends the session. Departed members count until they
    acknowledge."""
    machine, index = Machine(), 0

    def do(command: AnyCommand) -> Any:
        nonlocal index
        index += 1
        return machine.apply(index, 1, 0, encode(Envelope("n", 1, 0, 0, "", command))).reply

    for _ in range(2):
        do(OpenSession(TTL))
    do(PutRing("r", handoff=True))
    for number in range(RingBounds.HANDOFF_MEMBERS):
        assert do(JoinRing("r", f"m{number}", session=1)).changed
    assert isinstance(do(JoinRing("r", "more", session=1)), LimitReached)
    do(LeaveRing("r", "m0"))
    assert isinstance(do(JoinRing("r", "more", session=1)), LimitReached)
    assert do(JoinRing("r", "m0", session=1)).changed
    assert do(JoinRing("r", "more", session=2)).changed
    assert do(JoinRing("advice", "more", session=1)).changed


def test_ketama_handoff_requires_weight_1() -> None:
    """A member of weight 100 among light ones would hand off 100,000 points in one entry."""
    machine = Machine()
    commands: tuple[AnyCommand, ...] = (
        OpenSession(TTL),
        PutRing("r", hash="ketama", handoff=True),
        JoinRing("r", "a", 100, session=1),
        JoinRing("r", "a", session=1),
    )
    replies = [
        machine.apply(index, 1, 0, encode(Envelope("n", 1, 0, 0, "", command))).reply
        for index, command in enumerate(commands, 1)
    ]
    assert isinstance(replies[2], Malformed)
    assert isinstance(replies[3], RingChanged)


def test_acknowledgement_rewrites_no_segments() -> None:
    """All segments that other members took from the first one await its acknowledgement."""
    machine, index = Machine(), 0

    def do(command: AnyCommand) -> Any:
        nonlocal index
        index += 1
        return machine.apply(index, 1, 0, encode(Envelope("n", 1, 0, 0, "", command))).reply

    do(PutRing("r", handoff=True))
    for number in range(1, 9):
        do(OpenSession(TTL))
        version = do(JoinRing("r", f"m{number}", session=number)).version
    assert machine.rings.settled("r", "key-0") is None
    before = dict(machine.rings.handoff.parts.rows)
    assert do(AcknowledgeRing("r", "m1", version, 1)).changed
    after = machine.rings.handoff.parts.rows
    assert len(after) == len(before) > 500
    assert all(after[bucket] is parts for bucket, parts in before.items())
    assert machine.rings.settled("r", "key-0") is not None
