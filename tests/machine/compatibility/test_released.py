"""At each released feature level, this build and the release reach the same state from a log."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from random import Random
from typing import Any

import pytest

from raftcoord.commands import (
    BATCHED,
    BUDGETED,
    IDENTITY_SHARES,
    KEY_STORE,
    LEVELS,
    TRACKED,
    AcknowledgeRing,
    AcquireLock,
    BeginAccess,
    BeginTransaction,
    BudgetBounds,
    ClaimRun,
    ClaimSlot,
    CloseSession,
    CommitKeys,
    DeleteCredential,
    DeleteIdentity,
    DeleteRole,
    Envelope,
    ForgetTransaction,
    FoundCluster,
    Guard,
    JoinRing,
    LeaveRing,
    OpenSession,
    PutCredential,
    PutIdentity,
    PutKey,
    PutRing,
    PutRole,
    RaiseLevel,
    RecordBackup,
    RingChanged,
    Rule,
    RunStepped,
    SetBudget,
    StepRun,
    TransactionBounds,
    bounds,
    encode,
    keyed,
    level_of,
)
from raftcoord.errors import LimitReached, Unauthenticated, UnknownCredential
from raftcoord.machine import Machine
from raftcoord.shared.saga_hooks import ON_ABORT, ON_COMMIT
from tests.machine.compatibility.replay import owner_of_bound
from tests.machine.helpers import Driver
from tests.machine.logs import Entry, LogMaker
from tests.machine.resources.tracked_helpers import random_command
from tests.machine.stories_helpers import STORIES
from tests.machine.story import Story
from tests.released import (
    FIRST,
    LATEST,
    RELEASES,
    RENAMED_BOUNDS,
    V0_3_0,
    V0_7_0,
    V0_8_0,
    Release,
    released_build,
)

REPLAY = Path(__file__).with_name("replay.py")
SMALL = {
    "HOLDINGS": 6,
    "JOINED_REQUESTS": 2,
    "KEYS": 4,
    "KEY_ANSWER_BYTES": 60,
    "QUEUE": 2,
    "KEY_HISTORY": 20,
    "REENTRIES": 2,
    "RING_POINTS": 300,
    "SLOTS": 2,
}
"""Limits small enough for random logs to reach."""


@cache  # this build gets the same input in the test of each release
def replay(build: Path, limits_and_logs: str) -> str:
    """Return the output of `replay.py` with the packages in a folder."""
    return subprocess.run(
        [sys.executable, REPLAY],
        input=limits_and_logs,
        env={**os.environ, "PYTHONPATH": str(build), "PYTHONSAFEPATH": "1"},
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    ).stdout


@pytest.fixture(autouse=True, scope="module")
def _clear_caches() -> Iterator[None]:
    yield
    for function in replay, logs_with_small_limits, saga_log, budget_log:
        function.cache_clear()


def states(release: Release, logs: list[list[Entry]], **changed: int) -> list[list[str]]:
    """Return the states and events that a release and this build get from each log.

    Args:
        changed: new values of bounds, by their names before 0.3.0.
    """
    renamed = {RENAMED_BOUNDS.get(name, name): value for name, value in changed.items()}
    released = renamed if release.level >= V0_3_0.level else changed
    lines = [
        " ".join(f"{index},{term},{time},{data.hex()}" for index, term, time, data in log)
        for log in logs
    ]
    return [
        replay(folder, "\n".join([json.dumps(limits), *lines, ""])).splitlines()
        for folder, limits in ((released_build(release), released), (REPLAY.parents[3], renamed))
    ]


def each_level_from(lowest: int) -> pytest.MarkDecorator:
    """Run a test with each release, at each of its levels from `lowest` on.

    A release has a lower level only during an upgrade. If an earlier release already had that
    level, the pair repeats that release's, and is left to `.ci/long`.
    """
    pairs = []
    for level in range(lowest, LATEST.level + 1):
        releases = [one for one in RELEASES if one.level >= level]
        for one in releases:
            is_repetition = one != releases[0] and level < one.level
            marks = pytest.mark.before_release if is_repetition else ()
            pairs.append(pytest.param(one, level, marks=marks))
    return pytest.mark.parametrize(
        ("release", "level"), pairs, ids=lambda value: getattr(value, "commit", value)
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


@each_level_from(1)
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


@each_level_from(1)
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


@cache
def logs_with_small_limits(level: int) -> list[list[Entry]]:
    with pytest.MonkeyPatch.context() as patch:
        for name, value in SMALL.items():
            present = RENAMED_BOUNDS.get(name, name)
            patch.setattr(owner_of_bound(present), present, value)
        return [random_log(10 * level + seed, level) for seed in range(3)]


@each_level_from(1)
def test_random_logs_leave_the_same_state(release: Release, level: int) -> None:
    logs = logs_with_small_limits(level)
    known = SMALL.keys() - ({"KEY_HISTORY"} if release.level < KEY_STORE else set())
    old, new = states(release, logs, **{name: SMALL[name] for name in known})
    assert old == new


@cache
def saga_log(seed: int, level: int) -> list[Entry]:
    """Return a random log of sagas and dtm transactions."""
    random, driver = Random(seed), Driver()
    log = at_level(level, [])
    driver.apply(log[0][3])
    for index in range(2, 600):
        driver.time += random.choice((0, 0, 10, 700))
        command = random_command(random, driver)
        version = LEVELS.version(command, level)
        payload = encode(Envelope("n1", 1, index, index, "", command, version))
        log.append((index, 1, driver.time, payload))
        driver.apply(payload)
    return log


@each_level_from(TRACKED)
def test_random_sagas_leave_the_same_state(release: Release, level: int) -> None:
    old, new = states(release, [saga_log(seed, level) for seed in range(3)])
    assert old == new


@cache
def budget_log(seed: int, level: int) -> list[Entry]:
    """Return a random log of a new cluster that fills its budget, partly with idempotency keys.

    With an odd seed and a level that allows it, identities have shares and credentials expire.
    """
    random, driver = Random(seed), Driver()
    log: list[Entry] = []
    rejections = 0

    def send(command: Any, identity: str = "", key: str | None = None) -> None:
        nonlocal rejections
        index, version = len(log) + 1, LEVELS.version(command, level)
        named = None if key is None else keyed(key, command)
        payload = encode(Envelope("n1", 1, index, index, identity, command, version, named))
        log.append((index, 1, driver.time, payload))
        rejections += isinstance(driver.apply(payload).reply, LimitReached)

    send(FoundCluster(random.getrandbits(48), first_token=700))
    send(RaiseLevel(level))
    send(SetBudget({"memory": BudgetBounds.MEMORY_LIMIT_MIN}, shrink=bool(seed % 2)))
    send(PutRole("r", (Rule("read", "keys"), Rule("admin", "backups"))))
    has_shares = level >= IDENTITY_SHARES and seed % 2
    callers = ("ann", "ann", "eve") if has_shares else ("", "", "eve")
    if has_shares:
        send(PutRole("team", (Rule("write", "*", "1"), Rule("write", "transactions", "dtm/"))))
        send(PutIdentity("eve", ("team",)))
        send(BeginAccess("ann", "c", b"c", created=1))
    for number in range(1, 1_000):
        driver.time += random.choices(
            (0, 10, 700, 70_000, TransactionBounds.RETENTION), (99, 99, 90, 9, 1)
        )[0]
        put = PutKey(b"%d" % random.randrange(200), bytes(random.choice((1, 3_000, 40_000))))
        weighted = [
            (random_command(random, driver), 12),
            (CommitKeys((put,)), 6),
            (ClaimSlot("job", str(number), "w", random.choice((5_000, 100_000))), 2),
            (AcquireLock(str(number), "w", ttl=60_000, meta={"pad": "x" * 3_000}), 3),
            (RecordBackup(number), 1),
        ]
        if has_shares:
            weighted += [
                (PutCredential("eve", str(number), b"e", created=number, ttl=100_000), 1),
                (JoinRing(str(number % 3), str(number % 7)), 1),
            ]
        lane = f"{bounds.LANE_PREFIX}a:{max(1, number - random.choice((0, 0, 0, 9)))}"
        key = random.choice((None, None, lane, f"k{random.randrange(500)}"))
        send(random.choices(*zip(*weighted, strict=True))[0], random.choice(callers), key)
    assert rejections > 10
    return log


@each_level_from(BUDGETED)
def test_a_full_budget_leaves_the_same_state(release: Release, level: int) -> None:
    old, new = states(release, [budget_log(seed, level) for seed in range(2)])
    assert old == new


@cache
def partition_log(seed: int, level: int) -> list[Entry]:
    """Return a random log in which members share numbered and named partitions."""
    random, driver = Random(seed), Driver()
    log = at_level(level, [])
    driver.apply(log[0][3])

    def send(command: Any) -> Any:
        index, version = len(log) + 1, LEVELS.version(command, level)
        payload = encode(Envelope("n1", 1, index, index, "", command, version))
        log.append((index, 1, driver.time, payload))
        return driver.apply(payload).reply

    def named() -> PutRing:
        names = random.sample("abcdefghijkl", random.randint(1, 12))
        return PutRing("named", handoff=True, partitions=tuple(names))

    sessions = {member: send(OpenSession(600_000)).id for member in "uvwxyz"}
    versions = {each.name: send(each).version for each in (PutRing("n", partitions=64), named())}
    for _ in range(300):
        driver.time += random.choice((0, 10, 700))
        ring, member = random.choice(list(versions)), random.choice(list(sessions))
        session = sessions[member]
        commands = [
            JoinRing(ring, member, weight=random.choice((1.0, 2.5)), session=session),
            LeaveRing(ring, member),
            AcknowledgeRing(ring, member, versions[ring], session),
            named(),
        ]
        if isinstance(reply := send(random.choices(commands, (4, 2, 3, 1))[0]), RingChanged):
            versions[reply.name] = reply.version
    assert min(versions.values()) > 30
    return log


@each_level_from(V0_7_0.level)
def test_partitions_are_dealt_alike(release: Release, level: int) -> None:
    old, new = states(release, [partition_log(seed, level) for seed in range(3)])
    assert old == new


@cache
def run_log(seed: int, level: int) -> list[Entry]:
    """Return a random log in which workers claim runs, and write under moving partitions."""
    random, driver = Random(seed), Driver()
    log = at_level(level, [])
    driver.apply(log[0][3])

    def send(command: Any) -> Any:
        index, version = len(log) + 1, LEVELS.version(command, level)
        payload = encode(Envelope("n1", 1, index, index, "", command, version))
        log.append((index, 1, driver.time, payload))
        return driver.apply(payload).reply

    prefix, steps = "steps/order/", (f"{ON_ABORT}cancel", "a", "b", f"{ON_COMMIT}ship")
    send(PutRing("empty", partitions=()))
    send(PutRing("n", handoff=True, partitions=8))
    replies = []
    for number in range(60):
        driver.time += random.choice((0, 10, 700))
        session = send(OpenSession(600_000)).id
        token = send(JoinRing("n", str(number), session=session)).version
        guards = (Guard.of_partition("n", random.randrange(8), token),)
        send(CommitKeys((PutKey(b"k", b"v"),), guards=guards))
        key = f"{prefix}{number}"
        send(BeginTransaction(steps, 60_000, "auto", key=key, ask="in_order", for_workers=True))
        run = send(ClaimRun(prefix, session, "w", key=key))
        votes = [(name, random.choice(("commit", "commit", "abort")), None) for name in "ab"]
        ends = [(name, None, random.choice(("commit", "abort"))) for name in steps[::-1]]
        for name, vote, decision in [*votes, *ends][: random.randrange(7)]:
            step = StepRun(prefix, session, "w", run.token, run.id, name, vote, None, decision)
            replies.append(send(step))
        if random.random() < 0.7:
            send(CloseSession(session))
    assert sum(isinstance(reply, RunStepped) for reply in replies) > 50
    assert len(driver.machine.rings.handoff.former_tokens.table)
    return log


@each_level_from(V0_8_0.level)
def test_claims_and_guards_on_partitions_leave_the_same_state(release: Release, level: int) -> None:
    old, new = states(release, [run_log(seed, level) for seed in range(3)])
    assert old == new


@pytest.mark.parametrize(
    ("release", "make_log"),
    [
        pytest.param(release, make_log, id=f"{release.commit}-{make_log.__name__}")
        for make_log, lowest in (
            (random_log, BATCHED),
            (saga_log, TRACKED),
            (budget_log, BUDGETED),
            (partition_log, V0_7_0.level),
            (run_log, V0_8_0.level),
        )
        for release in RELEASES
        if release.level >= lowest
    ],
)
def test_a_released_snapshot_is_rewritten_unchanged(release: Release, make_log: Any) -> None:
    (old,), _ = states(release, [make_log(1, release.level)])
    digest, snapshot, _ = old.split()
    machine = Machine()
    machine.restore([bytes.fromhex(snapshot)])
    assert (machine.level, machine.digest()) == (release.level, int(digest))
    assert b"".join(machine.pack()).hex() == snapshot
