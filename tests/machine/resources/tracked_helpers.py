"""Generators of random commands for native and dtm transactions."""

from random import Random
from typing import Any

from msgspec.structs import replace

from raftcoord import commands as c
from tests.machine.helpers import Driver

URL = "http://service.example/"
NAMES = ("01", "02", "03")
VOTES: tuple[c.Vote, ...] = ("commit", "commit", "commit", "abort")
KINDS: tuple[c.DtmType, ...] = ("saga", "tcc", "msg")


def random_begin(random: Random, session: int | None) -> c.BeginTransaction:
    names = NAMES[: random.randint(1, 3)]
    return c.BeginTransaction(
        names,
        random.choice((2_000, 60_000)),
        random.choice(("auto", "auto", "on_request")),
        session=random.choice((None, None, session)),
        votes={name: random.choice(VOTES) for name in names if random.random() < 0.3},
        retention=random.choice((1, 2_000, None)),
        guards=(c.Guard(session=session),) if session and random.random() < 0.3 else (),
        callbacks={name: URL for name in names if random.random() < 0.7},
        key=random.choice((None, None, "order", "dtm/saga0")),
        ask=random.choice((None, "in_order", "at_once")),
    )


def random_dtm(random: Random) -> c.AnyCommand:
    kind, urls = random.choice(KINDS), (URL, URL, "")
    gid = f"{kind}{random.randrange(4)}"
    branches = tuple(
        c.DtmBranch(name, random.choice(urls), random.choice(urls), after=NAMES[: position // 2])
        for position, name in enumerate(NAMES)
    )
    if kind == "tcc" and random.random() < 0.4:
        return c.RegisterDtmBranch(gid, random.choice(branches))
    if kind != "saga" and random.random() < 0.2:
        return c.AbortDtm(gid, kind, "reason")
    return c.BeginDtm(
        gid,
        kind,
        kind == "saga" or random.random() < 0.4,
        () if kind == "tcc" else branches[: random.randint(0, 3)],
        c.DtmOptions(kind != "tcc" and random.random() < 0.5, random.choice((0, 500))),
        random.choice((0, 2_000)),
        URL if kind == "msg" else "",
    )


def random_command(random: Random, driver: Driver) -> c.AnyCommand:
    transactions = driver.machine.transactions
    number = random.choice(list(transactions.after(None, None))[-5:] or [1])
    record = transactions.stored.get(number)
    name = random.choice((record and record.names()) or NAMES)
    session = max(driver.machine.sessions.table.rows, default=None)
    results = random.choice((None, None, {name: b"1"}))
    note = c.CallbackNote(number, name, 1, 1_000, "failed", random.random() < 0.5)
    weighted: list[tuple[Any, int]] = [
        (random_begin(random, session), 4),
        (random_dtm(random), 8),
        (c.VoteTransaction(number, {name: random.choice(VOTES)}, results), 8),
        (c.AcknowledgeTransaction(number, name), 5),
        (c.NoteCallbacks((note,)), 2),
        (c.CommitTransaction(number), 1),
        (c.RollbackTransaction(number), 1),
        (c.RetryCallbacks(number), 1),
        (c.ForgetTransaction(number), 1),
        (c.CloseSession(session) if session else c.OpenSession(5_000), 2),
    ]
    if driver.machine.level >= c.STEP_DETAILS:
        options = c.CallbackOptions(vote_attempts=2, headers={"Token": "secret"}, undo="in_order")
        report = c.AttemptReport(503, "failed")
        weighted += [
            (replace(random_begin(random, session), options=options), 3),
            (c.NoteCallbacks((replace(note, attempts=2, reports=(report,)),)), 3),
            (c.ReportFailure(number, name, report, random.choice((None, "abort"))), 3),
            (c.AcknowledgeTransaction(number, name, report=report), 2),
            (c.ForgetTransaction(number), 2),
        ]
    command: c.AnyCommand = random.choices(*zip(*weighted, strict=True))[0]
    return command
