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
    Granted,
    LockBounds,
    OpenSession,
    Proclaimed,
    ProclaimValue,
    ReleaseLock,
)
from raftcoord.commands.locks import ELECTION_PREFIX, candidacy
from raftcoord.errors import RaftcoordError
from raftcoord.machine import Machine
from tests.machine.helpers import Driver

NAMES = st.sampled_from(["a", "b"])
OWNERS = st.sampled_from(["w1", "w2", "w3"])
VALUES = st.sampled_from([None, "v1", {"v": 2}])
SESSION_TTL = 3_000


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
class Model:
    """Reference model of an election."""

    leader: Candidate | None = None
    queue: list[Candidate] = field(default_factory=list)
    value: Any = None


class ElectionsAgainstModel(RuleBasedStateMachine):
    """Campaigns, resignations, proclamations, ends of sessions and time, in any order."""

    def __init__(self) -> None:
        super().__init__()
        self.driver = Driver()
        self.copy = Machine()
        self.sessions: dict[int, int] = {}
        self.model: dict[str, Model] = {"a": Model(), "b": Model()}
        self.observed: dict[str, tuple[int | None, Any]] = {"a": (None, None), "b": (None, None)}
        self.last_token = 0

    def send(self, command: AnyCommand | None = None) -> Any:
        """Apply a command, and track its events as a watcher would."""
        applied = self.driver.tick() if command is None else self.driver.send(command)
        for kind, key, data in applied.events:
            leader, value = self.observed.get(key, (None, None))
            if kind == "election.elected":
                assert data.token > self.last_token
                self.last_token = data.token
                self.observed[key] = (data.token, data.value)
            elif kind == "election.proclaimed":
                assert data.token == leader
                self.observed[key] = (leader, data.value)
            elif kind == "election.vacant":
                assert data.token == leader
                self.observed[key] = (None, value)
        return applied.reply

    def lives(self, candidate: Candidate) -> bool:
        now = self.driver.time
        if candidate.session is not None and self.sessions.get(candidate.session, 0) <= now:
            return False
        return candidate.ends is None or candidate.ends > now

    def follow(self) -> None:
        """Drop expired candidates and elect the first live one."""
        for model in self.model.values():
            if model.leader is not None and not self.lives(model.leader):
                model.leader = None
            model.queue = [candidate for candidate in model.queue if self.lives(candidate)]
            if model.leader is None and model.queue:
                self.elect(model, model.queue.pop(0))

    def elect(self, model: Model, candidate: Candidate) -> None:
        candidate.ends = None if candidate.ttl is None else self.driver.time + candidate.ttl
        model.leader = candidate
        if candidate.value is not None:
            model.value = candidate.value

    @rule(milliseconds=st.sampled_from([1, 400, 1_000, 2_999]))
    def time_passes(self, milliseconds: int) -> None:
        self.driver.time += milliseconds
        self.send()
        self.follow()

    @rule()
    def open_session(self) -> None:
        reply = self.send(OpenSession(SESSION_TTL))
        self.sessions[reply.id] = self.driver.time + SESSION_TTL

    @rule(data=st.data())
    def close_session(self, data: st.DataObject) -> None:
        if self.sessions:
            number = data.draw(st.sampled_from(sorted(self.sessions)))
            self.send(CloseSession(number))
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
        model, now = self.model[name], self.driver.time
        alive = [number for number, ends in self.sessions.items() if ends > now]
        session = alive[-1] if alive and with_session else None
        ttl = None if session is not None else 2_000
        there = [model.leader, *model.queue] if model.leader is not None else []
        reply = self.send(campaign(name, owner, session=session, ttl=ttl, wait=wait, value=value))
        mine = any(item and (item.owner, item.session) == (owner, session) for item in there)
        assert isinstance(reply, Granted) == (not there)
        if isinstance(reply, RaftcoordError) and reply.slug == "deadlock":
            return  # each leads an election that the other waits for
        if not there:
            self.elect(model, Candidate(owner, session, ttl, None, value))
        elif wait and not mine:
            model.queue.append(Candidate(owner, session, ttl, now + wait, value))
        elif wait:  # a retry joins the wait, which ends at the later timeout
            for item in model.queue:
                if (item.owner, item.session) == (owner, session):
                    item.ends = max(item.ends or 0, now + wait)

    @rule(name=NAMES, owner=OWNERS, token_off=st.sampled_from([0, 0, 0, 1]), value=VALUES)
    def proclaim(self, name: str, owner: str, token_off: int, value: Any) -> None:
        model = self.model[name]
        leader = model.leader
        session = None if leader is None else leader.session
        token = (self.observed[name][0] or self.last_token) + token_off
        reply = self.send(ProclaimValue(name, owner, token, value, session))
        leads = leader is not None and leader.owner == owner and not token_off
        assert isinstance(reply, Proclaimed) == leads
        if leads:
            model.value = value

    @rule(name=NAMES)
    def resign(self, name: str) -> None:
        model, token = self.model[name], self.observed[name][0]
        if model.leader is not None and token is not None:
            self.send(
                ReleaseLock(ELECTION_PREFIX + name, model.leader.owner, token, model.leader.session)
            )
            model.leader = None
            self.follow()

    @invariant()
    def state_matches_model(self) -> None:
        for name, model in self.model.items():
            view = self.driver.machine.elections.get(name)
            leader = model.leader
            assert (view.leader is None) == (leader is None)
            if view.leader is not None and leader is not None:
                assert (view.leader.owner, view.leader.session) == (leader.owner, leader.session)
            assert view.queue == len(model.queue)
            assert view.value == model.value
            token = None if view.leader is None else view.leader.token
            assert self.observed[name] == (token, model.value)

    @invariant()
    def restored_copy_matches(self) -> None:
        self.copy.restore(self.driver.machine.pack())
        for name in self.model:
            assert self.copy.elections.get(name) == self.driver.machine.elections.get(name)


ElectionsAgainstModel.TestCase.settings = settings(
    max_examples=60, stateful_step_count=40, deadline=None
)
TestElections = pytest.mark.slow(ElectionsAgainstModel.TestCase)


def test_longest_vacant_election_is_evicted_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(LockBounds, "ELECTIONS", 3)
    driver = Driver()
    for name in ("e1", "e2", "e3", "e4", "e5"):
        token = driver.send(campaign(name, "w", ttl=60_000, value=name)).reply
        assert isinstance(token, Granted)
        if name != "e1":
            driver.send(ReleaseLock(ELECTION_PREFIX + name, "w", token.token))
    machine = driver.machine
    assert [view.name for view in machine.elections.page()] == ["e1", "e3", "e4", "e5"]
    assert machine.elections.get("e1").leader is not None
    # An election that gets a new leader moves to the end of the eviction order.
    driver.send(campaign("e3", "w", ttl=1_000))
    driver.send(campaign("e6", "w", ttl=1_000))
    driver.time = 1_000
    driver.tick()
    assert [view.name for view in machine.elections.page()] == ["e1", "e3", "e5", "e6"]
    assert machine.elections.get("e3").value == "e3"


def test_vacant_elections_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LockBounds, "ELECTIONS", 100)
    driver = Driver()
    for number in range(3):
        for _ in range(LockBounds.ELECTIONS // 2):
            name = f"{number}/{driver.machine.applied}"
            reply = driver.send(campaign(name, "w", ttl=60_000)).reply
            assert isinstance(reply, Granted)
            driver.send(ReleaseLock(ELECTION_PREFIX + name, "w", reply.token))
    assert len(driver.machine.elections.table) == LockBounds.ELECTIONS
    assert len(driver.machine.elections.vacancies) == LockBounds.ELECTIONS
    assert len(driver.machine.locks.table) == 0
