"""Elections and their events, checked against a reference model."""

from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from raftcoord.commands import (
    AcquireLock,
    AnyCommand,
    CloseSession,
    Envelope,
    Granted,
    OpenSession,
    Proclaimed,
    ProclaimValue,
    ReleaseLock,
    bounds,
    encode,
)
from raftcoord.commands.locks import ELECTION_PREFIX, candidacy
from raftcoord.errors import RaftcoordError
from raftcoord.machine import Applied, Machine

NAMES = st.sampled_from(["a", "b"])
OWNERS = st.sampled_from(["w1", "w2", "w3"])
VALUES = st.sampled_from([None, "v1", {"v": 2}])
SESSION_TTL = 3_000


class Told:
    """A machine that is told commands, one an entry."""

    def __init__(self) -> None:
        self.machine = Machine()
        self.time = 0

    def tell(self, command: AnyCommand | None = None) -> Applied:
        index = self.machine.applied + 1
        envelope = None if command is None else Envelope("n1", 1, index, index, "", command)
        payload = b"" if envelope is None else encode(envelope)
        return self.machine.apply(index, 1, self.time, payload)


def campaign(name: str, owner: str, **fields: Any) -> AcquireLock:
    value, meta = fields.pop("value", None), fields.pop("meta", None)
    return AcquireLock(ELECTION_PREFIX + name, owner, meta=candidacy(value, meta), **fields)


@dataclass
class Candidate:
    """Leader or waiter. `ends` is the end of its wait, and later of its lease."""

    owner: str
    session: int | None
    ttl: int | None
    ends: int | None
    value: Any


@dataclass
class Plain:
    """Reference model of an election."""

    leader: Candidate | None = None
    queue: list[Candidate] = field(default_factory=list)
    value: Any = None


class AgainstAPlainModel(RuleBasedStateMachine):
    """Campaigns, resignations, proclamations, ends of sessions and time, in any order."""

    def __init__(self) -> None:
        super().__init__()
        self.told = Told()
        self.sessions: dict[int, int] = {}
        self.plain: dict[str, Plain] = {"a": Plain(), "b": Plain()}
        self.heard: dict[str, tuple[int | None, Any]] = {"a": (None, None), "b": (None, None)}
        self.last_token = 0

    def tell(self, command: AnyCommand | None = None) -> Any:
        """Apply a command, and track its events as a watcher would."""
        applied = self.told.tell(command)
        for kind, key, data in applied.events:
            leader, value = self.heard.get(key, (None, None))
            if kind == "election.elected":
                assert data.token > self.last_token
                self.last_token = data.token
                self.heard[key] = (data.token, data.value)
            elif kind == "election.proclaimed":
                assert data.token == leader
                self.heard[key] = (leader, data.value)
            elif kind == "election.vacant":
                assert data.token == leader
                self.heard[key] = (None, value)
        return applied.reply

    def lives(self, candidate: Candidate) -> bool:
        now = self.told.time
        if candidate.session is not None and self.sessions.get(candidate.session, 0) <= now:
            return False
        return candidate.ends is None or candidate.ends > now

    def follow(self) -> None:
        """Drop expired candidates and elect the first live one."""
        for plain in self.plain.values():
            if plain.leader is not None and not self.lives(plain.leader):
                plain.leader = None
            plain.queue = [candidate for candidate in plain.queue if self.lives(candidate)]
            if plain.leader is None and plain.queue:
                self.elect(plain, plain.queue.pop(0))

    def elect(self, plain: Plain, candidate: Candidate) -> None:
        candidate.ends = None if candidate.ttl is None else self.told.time + candidate.ttl
        plain.leader = candidate
        if candidate.value is not None:
            plain.value = candidate.value

    @rule(milliseconds=st.sampled_from([1, 400, 1_000, 2_999]))
    def time_passes(self, milliseconds: int) -> None:
        self.told.time += milliseconds
        self.tell()
        self.follow()

    @rule()
    def open_session(self) -> None:
        reply = self.tell(OpenSession(SESSION_TTL))
        self.sessions[reply.id] = self.told.time + SESSION_TTL

    @rule(data=st.data())
    def close_session(self, data: st.DataObject) -> None:
        if self.sessions:
            number = data.draw(st.sampled_from(sorted(self.sessions)))
            self.tell(CloseSession(number))
            self.sessions[number] = 0
            self.follow()

    @rule(
        name=NAMES,
        owner=OWNERS,
        wait=st.sampled_from([0, 1_000, 5_000]),
        value=VALUES,
        with_session=st.booleans(),
    )
    def campaign(self, name: str, owner: str, wait: int, value: Any, with_session: bool) -> None:
        plain, now = self.plain[name], self.told.time
        alive = [number for number, ends in self.sessions.items() if ends > now]
        session = alive[-1] if alive and with_session else None
        ttl = None if session is not None else 2_000
        there = [plain.leader, *plain.queue] if plain.leader is not None else []
        reply = self.tell(campaign(name, owner, session=session, ttl=ttl, wait=wait, value=value))
        mine = any(item and (item.owner, item.session) == (owner, session) for item in there)
        assert isinstance(reply, Granted) == (not there)
        if isinstance(reply, RaftcoordError) and reply.slug == "deadlock":
            return  # each leads an election that the other waits for
        if not there:
            self.elect(plain, Candidate(owner, session, ttl, None, value))
        elif wait and not mine:
            plain.queue.append(Candidate(owner, session, ttl, now + wait, value))
        elif wait:  # a retry joins the wait, which ends at the later timeout
            for item in plain.queue:
                if (item.owner, item.session) == (owner, session):
                    item.ends = max(item.ends or 0, now + wait)

    @rule(name=NAMES, owner=OWNERS, token_off=st.sampled_from([0, 0, 0, 1]), value=VALUES)
    def proclaim(self, name: str, owner: str, token_off: int, value: Any) -> None:
        plain = self.plain[name]
        leader = plain.leader
        session = None if leader is None else leader.session
        token = (self.heard[name][0] or self.last_token) + token_off
        reply = self.tell(ProclaimValue(name, owner, token, value, session))
        leads = leader is not None and leader.owner == owner and not token_off
        assert isinstance(reply, Proclaimed) == leads
        if leads:
            plain.value = value

    @rule(name=NAMES)
    def resign(self, name: str) -> None:
        plain, token = self.plain[name], self.heard[name][0]
        if plain.leader is not None and token is not None:
            self.tell(
                ReleaseLock(ELECTION_PREFIX + name, plain.leader.owner, token, plain.leader.session)
            )
            plain.leader = None
            self.follow()

    @invariant()
    def all_say_the_same(self) -> None:
        for name, plain in self.plain.items():
            view = self.told.machine.elections.get(name)
            leader = plain.leader
            assert (view.leader is None) == (leader is None)
            if view.leader is not None and leader is not None:
                assert (view.leader.owner, view.leader.session) == (leader.owner, leader.session)
            assert view.queue == len(plain.queue)
            assert view.value == plain.value
            token = None if view.leader is None else view.leader.token
            assert self.heard[name] == (token, plain.value)

    @invariant()
    def a_copy_says_it_too(self) -> None:
        copy = Machine()
        copy.restore(self.told.machine.pack())
        for name in self.plain:
            assert copy.elections.get(name) == self.told.machine.elections.get(name)


AgainstAPlainModel.TestCase.settings = settings(
    max_examples=60, stateful_step_count=40, deadline=None
)
TestAgainstAPlainModel = AgainstAPlainModel.TestCase


def test_those_without_a_leader_for_the_longest_are_forgotten_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bounds, "ELECTIONS", 3)
    told = Told()
    for name in ("e1", "e2", "e3", "e4", "e5"):
        token = told.tell(campaign(name, "w", ttl=60_000, value=name)).reply
        assert isinstance(token, Granted)
        if name != "e1":
            told.tell(ReleaseLock(ELECTION_PREFIX + name, "w", token.token))
    machine = told.machine
    assert [view.name for view in machine.elections.page()] == ["e1", "e3", "e4", "e5"]
    assert machine.elections.get("e1").leader is not None
    # An election that gets a new leader moves to the end of the eviction order.
    told.tell(campaign("e3", "w", ttl=1_000))
    told.tell(campaign("e6", "w", ttl=1_000))
    told.time = 1_000
    told.tell()
    assert [view.name for view in machine.elections.page()] == ["e1", "e3", "e5", "e6"]
    assert machine.elections.get("e3").value == "e3"


def test_what_is_kept_of_names_once_used_is_bounded() -> None:
    told = Told()
    for number in range(3):
        for _ in range(bounds.ELECTIONS // 2):
            name = f"{number}/{told.machine.applied}"
            reply = told.tell(campaign(name, "w", ttl=60_000)).reply
            assert isinstance(reply, Granted)
            told.tell(ReleaseLock(ELECTION_PREFIX + name, "w", reply.token))
    assert len(told.machine.elections.table) == bounds.ELECTIONS
    assert len(told.machine.elections.vacancies) == bounds.ELECTIONS
    assert len(told.machine.locks.table) == 0
