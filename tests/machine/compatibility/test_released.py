"""At each released feature level, this build and the release reach the same state from a log."""

import json
import os
import subprocess
import sys
from functools import cache, partial
from pathlib import Path
from random import Random
from typing import Any, get_args

import pytest

from raftcoord import hashring
from raftcoord.commands import (
    BATCHED,
    LEVELS,
    TRACKED,
    AcquireLock,
    AnyCommand,
    BeginAccess,
    BeginTransaction,
    DeleteCredential,
    DeleteIdentity,
    DeleteRole,
    Envelope,
    ForgetTransaction,
    Guard,
    JoinRing,
    OpenSession,
    PutCredential,
    PutIdentity,
    PutRing,
    PutRole,
    RaiseLevel,
    Rule,
    bounds,
    encode,
    keyed,
    level_of,
)
from raftcoord.commands.locks import DEFAULT_SLOT_RETENTION
from raftcoord.errors import Unauthenticated, UnknownCredential
from raftcoord.machine import Machine, execution
from raftcoord.machine import machine as state
from raftcoord.machine.access import revocation
from raftcoord.machine.locks import deadlocks, errors, locks, scheduler
from raftcoord.machine.requests import idempotency
from tests.machine.helpers import Driver
from tests.machine.logs import Entry, LogMaker
from tests.machine.resources.test_tracked import random_command
from tests.machine.story import Story, tag_of
from tests.machine.test_stories import STORIES
from tests.released import FIRST, LATEST, Release, each_release, released_build

REPLAY = Path(__file__).with_name("replay.py")
SMALL = {
    "HOLDINGS": 6,
    "JOINED_REQUESTS": 2,
    "KEYS": 4,
    "KEY_ANSWER_BYTES": 60,
    "QUEUE": 2,
    "REENTRIES": 2,
    "RING_POINTS": 300,
    "SLOTS": 2,
}
"""Limits small enough for random logs to reach."""


def states(release: Release, logs: list[list[Entry]], **changed: int) -> list[list[str]]:
    """Return the states and events that a release and this build get from each log."""
    lines = [
        " ".join(f"{index},{term},{time},{data.hex()}" for index, term, time, data in log)
        for log in logs
    ]
    return [
        subprocess.run(
            [sys.executable, REPLAY],
            input="\n".join([json.dumps(changed), *lines, ""]),
            env={**os.environ, "PYTHONPATH": str(folder), "PYTHONSAFEPATH": "1"},
            capture_output=True,
            text=True,
            timeout=60,
            check=True,
        ).stdout.splitlines()
        for folder in (released_build(release), REPLAY.parents[3])
    ]


RELEASED_LEVELS = [(FIRST, 1), (LATEST, 1), (LATEST, 2), (LATEST, 3)]
each_released_level = pytest.mark.parametrize(
    ("release", "level"), RELEASED_LEVELS, ids=lambda value: getattr(value, "commit", value)
)


def at_level(level: int, log: list[Entry]) -> list[Entry]:
    """Return the log after an entry that raises the feature level."""
    if level == 1:
        return log
    raised = (1, 1, 0, encode(Envelope("", 0, 0, 0, "", RaiseLevel(level))))
    return [raised, *((index + 1, *rest) for index, *rest in log)]


@cache
def story_logs() -> list[list[Entry]]:
    logs = []
    for path in STORIES:
        story, text = Story(), path.read_text()
        if "\nfault " not in text:
            story.run(text)
            logs.append(story.log)
    return logs


@each_released_level
def test_stories_leave_the_same_state(release: Release, level: int) -> None:
    logs = [
        at_level(level, log)
        for log in story_logs()
        if all(level_of(data) <= level for *_, data in log)
    ]
    old, new = states(release, logs)
    assert len(old) == len(logs) > 40
    assert old == new


RARE = {
    "CREDENTIALS": 1,
    "FORGOTTEN_COMMITS": 0,
    "GUARDED_RINGS": 0,
    "GUARDS": 1,
    "HANDOFF_MEMBERS": 0,
    "IDENTITIES": 2,
    "JOINED_REQUESTS": 1,
    "KEY_ANSWER_BYTES": 60,
    "KEYS": 1,
    "MEMBERS": 1,
    "REENTRIES": 1,
    "ROLES_OF_ONE": 1,
    "RULES": 1,
    "CALLBACK_URL": 9,
}
ANY = Rule("admin", "*")


def rare_log() -> list[Entry]:
    """Return a log with errors that the stories and random logs do not reach."""
    sent: list[tuple[Any, dict[str, Any]]] = [
        (OpenSession(60_000), {}),
        (AcquireLock("a", "w", ttl=60_000), {}),
        (AcquireLock("a", "w", ttl=60_000, reentrant=True), {}),
        (AcquireLock("a", "x", ttl=60_000, wait=9_000), {}),
        (AcquireLock("a", "x", ttl=60_000, wait=9_000), {}),
        (OpenSession(60_000), {"key": "k1"}),
        (OpenSession(60_000), {"key": "k2"}),
        (AcquireLock("l" * 99, "w", ttl=60_000), {"key": "k3", "identity": "other"}),
        (BeginTransaction(("a",), 9_000, callbacks={"a": "http://a.example/"}), {}),
        (BeginTransaction(("a",), 9_000, guards=(Guard(session=1), Guard(session=2))), {}),
        (BeginTransaction(("a",), 9_000, guards=(Guard(ring="r", key="k", member="m"),)), {}),
        (BeginTransaction(("a",), 9_000, votes={"a": "commit"}, decide="auto"), {}),
        (ForgetTransaction(1), {}),
        (JoinRing("r", "m1"), {}),
        (JoinRing("r", "m2"), {}),
        (PutRing("h", handoff=True), {}),
        (JoinRing("h", "m1", session=1), {}),
        (PutRing("k", hash="ketama", handoff=True), {}),
        (JoinRing("k", "m1", session=1, weight=2.0), {}),
        (PutCredential("ann", "c0", b"0"), {}),
        (BeginAccess("@ann", "c1", b"1"), {}),
        (BeginAccess("ann", "c1", b"1"), {}),
        (BeginAccess("ann", "c1", b"1"), {"identity": "ann"}),
        (OpenSession(60_000), {}),
        (OpenSession(60_000), {"identity": "ann", "credential": "c9"}),
        (PutRole("r", (ANY, ANY)), {"identity": "ann"}),
        (PutRole("r", (Rule("read", "locks"),)), {"identity": "ann"}),
        (PutIdentity("bob", ("r", "admin")), {"identity": "ann"}),
        (PutIdentity("bob", ("none",)), {"identity": "ann"}),
        (PutIdentity("bob", ("r",)), {"identity": "ann"}),
        (PutIdentity("eve", ("r",)), {"identity": "ann"}),
        (DeleteRole("r"), {"identity": "ann"}),
        (DeleteIdentity("eve"), {"identity": "ann"}),
        (DeleteIdentity("ann"), {"identity": "ann"}),
        (PutCredential("ann", "c2", b"2"), {"identity": "ann"}),
        (DeleteCredential("c7"), {"identity": "ann"}),
    ]
    log = []
    for index, (command, of) in enumerate(sent, 1):
        key = keyed(of["key"], command) if "key" in of else None
        identity, credential = of.get("identity", ""), of.get("credential", "")
        envelope = Envelope("n1", 1, index, 1, identity, command, 1, key, credential)
        log.append((index, 1, 1_000, encode(envelope)))
    return log


@each_released_level
def test_rare_refusals_leave_the_same_state(release: Release, level: int) -> None:
    old, new = states(release, [at_level(level, rare_log())], **RARE)
    assert old == new


def test_a_snapshot_of_the_released_build_opens_whole() -> None:
    """An error stored at level 1 keeps its message, even in a level 2 snapshot."""
    log = rare_log()
    (old,), _ = states(FIRST, [log], **RARE)
    machine = Machine()
    machine.restore([bytes.fromhex(old.split()[1])])
    raised = encode(Envelope("", 0, 0, 0, "", RaiseLevel(2)))
    machine.apply(len(log) + 1, 1, 1_000, raised)
    copy = Machine()
    copy.restore(list(machine.pack()))
    assert copy.level == 2
    again = copy.apply(len(log) + 2, 1, 1_000, log[-1][3]).reply
    assert again == UnknownCredential("there is no credential c7", credential="c7")
    last = copy.apply(len(log) + 3, 1, 1_000, log[23][3]).reply
    assert last == Unauthenticated("this cluster wants a credential", reason="missing")


def random_log(seed: int, level: int) -> list[Entry]:
    """Return a random log at a feature level, with batches if the level has them."""
    machine, random = Machine(), Random(seed)
    maker = LogMaker(Random(seed), machine)
    log = []
    for index in range(1_000):
        if index == 100 and level > 1:  # an upgraded cluster keeps its state from level 1
            log.append(maker.raised(level))
        elif machine.level >= BATCHED and random.randrange(8) == 0:
            log.append(maker.batch()[0])
        else:
            log.append(maker.entry())
        machine.apply(*log[-1])
    return log


@each_released_level
def test_random_logs_leave_the_same_state(
    release: Release, level: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in SMALL.items():
        monkeypatch.setattr(bounds, name, value)
    logs = [random_log(10 * level + seed, level) for seed in range(3)]
    old, new = states(release, logs, **SMALL)
    assert old == new


def saga_log(seed: int) -> list[Entry]:
    """Return a random log of sagas and dtm transactions, at level 3."""
    random, driver = Random(seed), Driver()
    log = at_level(TRACKED, [])
    driver.apply(log[0][3])
    for index in range(2, 600):
        driver.time += random.choice((0, 0, 10, 700))
        command = random_command(random, driver)
        version = LEVELS.version(command, TRACKED)
        payload = encode(Envelope("n1", 1, index, index, "", command, version))
        log.append((index, 1, driver.time, payload))
        driver.apply(payload)
    return log


def test_random_sagas_leave_the_same_state() -> None:
    old, new = states(LATEST, [saga_log(seed) for seed in range(3)])
    assert old == new


@pytest.mark.parametrize("make_log", [partial(random_log, level=LATEST.level), saga_log])
def test_a_snapshot_of_the_latest_release_opens_whole(make_log: Any) -> None:
    (old,), _ = states(LATEST, [make_log(1)])
    digest, snapshot, _ = old.split()
    machine = Machine()
    machine.restore([bytes.fromhex(snapshot)])
    assert (machine.level, machine.digest()) == (LATEST.level, int(digest))
    assert b"".join(machine.pack()).hex() == snapshot


PRINT_BOUNDS = """
import json
from raftcoord.commands import bounds
print(json.dumps({name: value for name, value in vars(bounds).items() if name.isupper()}))
"""

PRINT_LEVELS = """
import json
from raftcoord.commands import LEVELS
print(json.dumps(LEVELS.steps))
"""

PRINT_TAGS = """
import json, typing
from raftcoord.commands import AnyCommand
print(json.dumps([kind.__struct_config__.tag for kind in typing.get_args(AnyCommand)]))
"""


def run_released(release: Release, program: str) -> Any:
    """Run a program under a released build and return its JSON output."""
    released = subprocess.run(
        [sys.executable, "-c", program],
        env={**os.environ, "PYTHONPATH": str(released_build(release)), "PYTHONSAFEPATH": "1"},
        capture_output=True,
        text=True,
        check=True,
    )
    return json.loads(released.stdout)


def test_every_new_command_has_a_feature_level() -> None:
    new = {tag for step in LEVELS.steps for tag, change in step.items() if change.version == 1}
    assert {"batch", *map(tag_of, get_args(AnyCommand))} == {*run_released(FIRST, PRINT_TAGS), *new}


def test_released_levels_are_frozen() -> None:
    steps = LEVELS.steps[: LATEST.level]
    assert not any(change.has_new_value for step in steps for change in step.values())
    released = [{tag: change[:2] for tag, change in step.items()} for step in steps]
    assert json.loads(json.dumps(released)) == run_released(LATEST, PRINT_LEVELS)


@each_release
def test_limits_and_defaults_match_the_release(release: Release) -> None:
    """A changed default or limit changes the state, so it needs a feature level (`versions`)."""
    was = run_released(release, PRINT_BOUNDS)
    assert len(was) > 50
    assert {name: getattr(bounds, name) for name in was} == was
    assert (DEFAULT_SLOT_RETENTION, hashring.DEFAULT_VIRTUAL_NODES) == (86_400_000, 128)
    assert (deadlocks.MAX_EDGES, deadlocks.MAX_SKIPPED, deadlocks.MAX_LISTED) == (
        10_000,
        50_000,
        64,
    )
    assert (revocation.MAX_WAITERS, revocation.MAX_LOCKS) == (2_048, 32_768)
    assert (idempotency.OVERHEAD, locks.MAX_FORCED, errors.RETRY_AFTER) == (1_024, 1_000, 1_000)
    assert (execution.EXPIRIES_PER_ENTRY, execution.CHANGES_PER_ENTRY) == (256, 4_096)
    assert state.PRIORITY_GRACE == 1_000
    assert (scheduler.MAX_GRANTS, scheduler.MAX_CHANGES, scheduler.MAX_OVERTAKEN) == (256, 4_096, 8)
    assert (scheduler.MAX_CLOSED_SCANNED, scheduler.MAX_OTHER_WAITS, scheduler.MAX_LISTED) == (
        256,
        64,
        16,
    )
