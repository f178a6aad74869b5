"""The access control model."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.history import Invoke, Result
from chaos.simulation.judges.models.access import ACCESS
from raftcoord.commands import AcquireLock, Granted, Queued
from raftcoord.commands.access import (
    OPERATOR,
    AccessChanged,
    BeginAccess,
    DeleteCredential,
    PutCredential,
    PutIdentity,
    PutRole,
    Rule,
)
from raftcoord.errors import RaftcoordError
from tests.chaos.judges.harness import Log, expect_violation, with_reply

ROOT, ANN = ("root", "r"), ("ann", "a")


@pytest.fixture
def log() -> Log:
    """Return a log in which ann may write locks with the prefix "a"."""
    log = Log()
    log.apply(BeginAccess("root", "r", b""))
    log.apply(PutRole("some", (Rule("write", "locks", "a"),)), caller=ROOT)
    log.apply(PutIdentity("ann", ("some",)), caller=ROOT)
    log.apply(PutCredential("ann", "a", b""), caller=ROOT)
    return log


def acquire(name: str, wait: int = 0) -> AcquireLock:
    return AcquireLock(name, "w", ttl=60_000, wait=wait)


def as_if(reply: Any) -> Any:
    """Return a `tamper` function that replaces a rejection with `reply`."""

    def tamper(applied: Any) -> Any:
        assert isinstance(applied.reply, RaftcoordError)
        return with_reply(applied, reply)

    return tamper


def test_correct_access_decisions_are_valid(log: Log) -> None:
    assert isinstance(log.apply(acquire("a1"), caller=ANN).reply, Granted)
    assert isinstance(log.apply(acquire("b"), caller=ANN).reply, RaftcoordError)
    assert isinstance(log.apply(acquire("a1"), caller=("ann", "old")).reply, RaftcoordError)
    assert isinstance(log.apply(acquire("a1", 9_000), caller=ROOT).reply, Queued)
    log.apply(PutIdentity("ann", ()), caller=ROOT)
    log.apply(DeleteCredential("a"), caller=(OPERATOR, ""))


@pytest.mark.parametrize(
    ("caller", "name", "words"),
    [
        (ANN, "b", "without permission for b"),
        (("ann", "old"), "a1", "with an invalid credential"),
        (("", ""), "a1", "as anonymous with an invalid"),
    ],
)
def test_forbidden_command_is_executed(log: Log, caller: Any, name: str, words: str) -> None:
    with expect_violation(ACCESS, words):
        log.apply(acquire(name), caller=caller, tamper=as_if(Granted(name, 1, "w", None, 60_000)))


def test_last_admin_is_removed(log: Log) -> None:
    with expect_violation(ACCESS, "no administrator is left"):
        log.apply(PutIdentity("root", ()), caller=ROOT, tamper=as_if(AccessChanged("root")))


def test_wait_ends_with_its_right(log: Log) -> None:
    log.apply(acquire("a1"), caller=ROOT)
    log.apply(acquire("a1", 9_000), caller=ANN)
    log.apply(PutIdentity("ann", ()), caller=ROOT)
    ended = log.apply(acquire("c"), caller=ROOT)
    assert [event.kind for event in ended.events] == ["lock.wait-ended", "lock.granted"]


@pytest.mark.parametrize(("name", "fine"), [("a1", True), ("b", False)])
def test_responses_are_checked_against_permissions(log: Log, name: str, fine: bool) -> None:
    asked = {"name": name, "credential": "a.secret"}
    log.judges.invoked(1.0, Invoke(1, "c-1", "c", "n1", "rights.read", asked))
    answer = Result(2, "c-1", "ok", 200, None, log.index, {}, None)
    if fine:
        log.judges.completed(1.1, answer)
    else:
        with expect_violation(ACCESS, "the caller lacks permission"):
            log.judges.completed(1.1, answer)


def test_everything_is_allowed_until_access_is_enabled() -> None:
    log = Log()
    log.apply(PutRole("some", ()))
    assert isinstance(log.apply(acquire("b")).reply, Granted)
