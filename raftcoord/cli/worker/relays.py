"""The worker's relays, each of which does for one database what `tx recover --follow` does.

Each relay has its own thread and connection, and the process may end in the middle of its work.
Another relay then takes over its rows after 12 seconds.

Most pollers use their `db=` only for its fence, and their operator knows of no relay. So the relay
of such a database is *quiet*: until it has seen a row or a prepared part, it warns only if it
cannot look for them, and not of a missing rule in the cluster.

An application's role may lack the relay's rights on purpose, because `--database` or another
process relays with a role of its own. With that option, and for a poller, this gets one warning.
"""

from __future__ import annotations

import asyncio
import logging
import math
import re
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import click

from raftcoord.cli.databases.base import CannotConnect, Database
from raftcoord.cli.databases.dsn import database_of
from raftcoord.cli.databases.following import FOLLOW_EVERY, RECONNECT, Findings, follow
from raftcoord.cli.worker.stopping import Stop
from raftcoord.client import Client, Misused, Poller, Saga, Unavailable
from raftcoord.client.pollers import poller
from raftcoord.client.runtime import threads
from raftcoord.client.sagas.steps import databases_of, prefix_of
from raftcoord.errors import (
    Forbidden,
    LimitReached,
    Malformed,
    OutcomeUnknown,
    RaftcoordError,
    printable,
)

if TYPE_CHECKING:
    from raftcoord.contrib.sql import Part

_T = TypeVar("_T")

OPTION: Final = "--database"
LOG_EVERY: Final = 60.0
"""Seconds between two warnings about one database."""
STALLED_AFTER: Final = 30.0
"""Seconds after which a round that has not ended is reported."""
HUNG_AFTER: Final = 60.0
"""Seconds after which such a round counts as a failure. A backlog takes many short rounds, and an
outage of the cluster ends a round after the client's `retry_timeout`."""
FAILING_AFTER: Final = 5.0
"""Seconds for which a relay must fail before the cluster's health reports it."""
FINISH_TIMEOUT: Final = 1.0
"""Seconds after a stop request in which the relays may release the rows that they have claimed."""
_REMEDY: Final = f"pass its address as {OPTION} DSN, or --no-relay if another process relays it"
_NO_TABLES: Final = (
    "%s has no outbox yet; the relay waits for one. If the application has already used its outbox,"
    " check that this is the same database"
)
_NOT_RELAYED: Final = (
    "%s. This matters only if a round uses sql.saga or the outbox: then pass the database's address"
    f" as {OPTION} DSN"
)
_LACKS_RIGHTS: Final = (
    f"the relay of %s lacks rights. This matters only if no {OPTION} or other process relays that"
    " database: %s"
)
_PASSWORD: Final = re.compile(
    r"""(?<=://)[^\s:/]*:\S*(?=@)|(?<=password=)(?:'[^']*'|[^\s&"]+)""", re.IGNORECASE
)
"""The credentials of a URL, or the value of a password, in an error that quotes an address."""
_OF_THE_CLUSTER: Final = Unavailable, OutcomeUnknown, LimitReached
"""Errors that say nothing about a relay. The cluster has its own alerts for their causes."""
_log: Final = logging.getLogger("raftcoord.relay")


StepsLoop = Future[asyncio.AbstractEventLoop]
"""The event loop of the asynchronous sagas and pollers, once it runs."""


class Relaying(NamedTuple):
    """What the rest of the worker needs of its relays.

    Attributes:
        failing: returns the labels of the failing ones.
        await_end: waits for their end after the stop, as long as that allows.
        loop: must be set once the event loop runs.
    """

    failing: Callable[[], list[str]]
    await_end: Callable[[], None]
    loop: StepsLoop


class _Declared(Database):
    """The `db=` of a saga's function or a poller. Its driver is not known before it connects."""

    error = Exception

    def __init__(self, db: Any, loop: StepsLoop) -> None:
        self._db = db
        self._loop = loop

    def connect(self) -> AbstractContextManager[Any]:
        loop = self._loop.result() if self._db._is_async() else None
        manager: AbstractContextManager[Any] = self._db.connect_relay(loop)
        return manager

    def describe(self, error: Exception) -> str:
        return _PASSWORD.sub("***", f"{type(error).__name__}: {error}")


class Relay:
    """The relay and recovery of one database.

    Args:
        label: names the database in the log, without a secret.
        is_optional: `--database` may name the same database, so it is no error if this connection
            cannot be used for a relay.
        is_quiet: the application may have no use for a relay; see the module's docstring.
    """

    def __init__(
        self, label: str, database: Database, *, is_optional: bool = False, is_quiet: bool = False
    ) -> None:
        self.label = printable(label)
        self._database = database
        self._is_optional = is_optional
        self._is_quiet = is_quiet
        self._may_lack_rights = is_optional or is_quiet
        self._has_warned_of_rights = False
        self._has_read_outbox = False
        """Whether a quiet relay could do so on its current connection."""
        self._reported: set[Part] = set()
        self._active_at = math.inf
        """When the last round or attempt to connect ended; infinite while the relay is not run."""
        self._warned_at = -math.inf
        self._owes_all_clear = False
        self._has_checked_tables = False
        self._is_connected = False
        self._failing_since = math.inf

    @property
    def is_failing(self) -> bool:
        """Whether it has failed or hung for long enough to need an operator."""
        deadline = min(self._failing_since + FAILING_AFTER, self._active_at + HUNG_AFTER)
        return time.monotonic() >= deadline

    def run(self, client: Client, prefix: str, stop: threading.Event) -> None:
        """Relay until the stop, and connect again after each failure."""
        try:
            while True:
                self._active_at = time.monotonic()
                self._is_connected = False
                self._has_read_outbox = False
                try:
                    self._use_connection(client, prefix, stop)
                except Exception as error:  # noqa: BLE001  # raised by any driver, or by user code
                    if _is_unsuitable(error):
                        self._give_up(error)
                        return
                    if not stop.is_set():  # the stop closes the client
                        self._report_error(error)
                if stop.wait(FOLLOW_EVERY if self._is_quiet else RECONNECT):
                    return
        finally:
            self._active_at = math.inf

    def warn_if_stalled(self) -> None:
        """Report a round that does not end. Call it from another thread than `run`."""
        if (seconds := time.monotonic() - self._active_at) > STALLED_AFTER:
            self._warn(
                f"has been in one round for {seconds:.0f} s: check whether the database hangs. If"
                " it answers other connections, restart the worker",
                is_failure=not self._is_connected,
            )

    def _use_connection(self, client: Client, prefix: str, stop: threading.Event) -> None:
        from raftcoord.contrib.sql import recovery

        with self._database.connect() as connection:
            self._is_connected = True
            if self._is_quiet:
                self._read_outbox(connection)
            elif not self._has_checked_tables and recovery.lacks_tables(connection):
                _log.warning(_NO_TABLES, self.label)
            self._has_checked_tables = True
            for findings in follow(
                client,
                self._database,
                connection,
                prefix=prefix,
                every=FOLLOW_EVERY,
                reported=self._reported,
            ):
                self._active_at = time.monotonic()
                self._report(findings)
                if stop.is_set():
                    return

    def _read_outbox(self, connection: Any) -> None:
        """End the quiet if the outbox has a row. Raises if the connection has no recovery."""
        from raftcoord.contrib.sql import backlog

        try:
            self._is_quiet = not any(backlog(connection))
        except Exception as error:
            if _is_unsuitable(error):
                raise
            return  # the recovery may need fewer rights, and otherwise reports the error
        self._has_read_outbox = True
        self._note_success()

    def _report_error(self, error: Exception) -> None:
        cause = self._database.one_line(error).replace("--dsn", OPTION)
        lacks_rule = self._is_quiet and isinstance(error, Forbidden)
        lacks_grant = isinstance(error, Misused) and error.fields.get("reason") == "setup"
        if self._is_quiet and self._has_read_outbox:
            _log.debug("the relay of %s failed, and retries: %s", self.label, printable(cause))
        elif self._may_lack_rights and (lacks_rule or lacks_grant):
            self._failing_since = math.inf
            self._warn_of_rights(cause)
        else:
            failed = "failed" if self._is_connected else "cannot connect"
            is_own = not isinstance(error, _OF_THE_CLUSTER)
            self._warn(f"{failed}, and retries: {cause}", is_failure=is_own)

    def _warn_of_rights(self, cause: str) -> None:
        if not self._has_warned_of_rights:
            self._has_warned_of_rights = True
            _log.warning(_LACKS_RIGHTS, self.label, printable(cause))

    def _report(self, findings: Findings) -> None:
        if findings.parts or findings.refusal is not None:
            self._is_quiet = False
        for part in findings.parts:
            level, text = _describe(part, findings.reasons)
            _log.log(level, "%s: %s", self.label, printable(text))
        if findings.refusal is None:
            self._note_success()
        else:
            self._failing_since = math.inf  # the outbox is delivered, and most have no parts
            text = f"cannot finish prepared parts: {findings.refusal}"
            if self._may_lack_rights:
                self._warn_of_rights(text)
            else:
                self._warn(text, is_outage=False)

    def _note_success(self) -> None:
        self._failing_since = math.inf
        if self._owes_all_clear:
            self._owes_all_clear = False
            # At the level of the failure, which would otherwise seem to last.
            _log.warning("the relay of %s works again", self.label)

    def _warn(self, text: str, *, is_outage: bool = True, is_failure: bool = False) -> None:
        """Log a problem, unless one was logged in the last `LOG_EVERY` seconds.

        Args:
            is_outage: its end is logged too.
            is_failure: it counts towards `is_failing`.
        """
        if is_failure:
            self._failing_since = min(self._failing_since, time.monotonic())
        if time.monotonic() >= self._warned_at + LOG_EVERY:
            self._warned_at = time.monotonic()
            self._owes_all_clear = is_outage
            _log.warning("the relay of %s %s", self.label, printable(text))

    def _give_up(self, error: Exception) -> None:
        """Report a kind of connection that has no recovery, which no retry would change."""
        self._failing_since = math.inf
        if self._is_quiet:
            _log.warning(_NOT_RELAYED, f"{self.label} is not relayed, because {error}")
        elif self._is_optional:
            _log.warning(
                "%s is not relayed: %s; check that a %s names it", self.label, error, OPTION
            )
        else:
            self._failing_since = -math.inf
            _log.error("%s is not relayed, because %s: %s", self.label, error, _REMEDY)


def _is_unsuitable(error: Exception) -> bool:
    return isinstance(error, RaftcoordError) and error.fields.get("field") == "databases"


def _describe(part: Part, reasons: Mapping[str, str]) -> tuple[int, str]:
    """Return the level and the text of a result's log record."""
    if part.outcome == "duplicate":
        return logging.WARNING, (
            f"{part.gid} is a duplicate, and has begun nothing: its key names the earlier run"
            f" {part.transaction} (`raftcoord tx show {part.transaction}`)"
        )
    if part.outcome == "rejected":
        return logging.ERROR, f"{part.gid} is rejected: {reasons.get(part.gid, 'see its row')}"
    text = f"{part.gid} of transaction {part.transaction} ({part.participant}) is {part.outcome}"
    if part.needs_help:
        return logging.ERROR, f"{text}, and needs an operator"
    return logging.INFO, text


def named_by(dsns: Iterable[str]) -> list[Relay]:
    """Return a relay for each `--database`, labelled by its position. Raises a usage error."""
    relays: dict[str, Relay] = {}
    for position, dsn in enumerate(dsns, 1):
        try:
            database = database_of(dsn, detect_dead_host=True, option=OPTION)
            database.check()
        except Malformed as error:
            raise click.UsageError(error.detail.replace("--dsn", OPTION)) from None
        except CannotConnect as error:
            cause = str(error).replace("--dsn", OPTION)
            raise click.UsageError(f"{OPTION} {position} can never connect: {cause}") from None
        relays.setdefault(dsn, Relay(f"{OPTION} {position}", database))
    return list(relays.values())


def declared_by(sagas: Mapping[Saga, str], loop: StepsLoop, *, has_dsns: bool) -> list[Relay]:
    """Return a relay for each `db=` of the sagas.

    Args:
        has_dsns: `--database` is given, and is taken to cover each `db=` that cannot be relayed.

    Raises:
        UsageError: a `db=` cannot be relayed.
    """
    relays = []
    for db, users in _by_database(sagas, databases_of).items():
        try:
            db.check_relay()
        except Misused as error:
            if not has_dsns:
                names = ", ".join(dict.fromkeys(sagas[saga] for saga in users))
                raise click.UsageError(f"{names}: {error.detail}; {_REMEDY}") from None
            _log.warning("%s; check that a %s names it", error.detail, OPTION)
        else:
            label = f"{db} ({', '.join(map(prefix_of, users))})"
            relays.append(Relay(label, _Declared(db, loop), is_optional=has_dsns))
    return relays


def of_pollers(
    pollers: Iterable[Poller], loop: StepsLoop, *, beside: Iterable[Saga]
) -> list[Relay]:
    """Return a quiet relay for each `db=` that can be relayed, unless a saga has it too."""
    of_sagas: set[object] = {db for saga in beside for db in databases_of(saga)}
    relays = []
    for db, users in _by_database(pollers, poller.databases_of).items():
        if db in of_sagas:
            continue
        try:
            db.check_relay()
        except Misused as error:
            _log.warning(_NOT_RELAYED, error.detail)
        else:
            names = ", ".join(f"poller {poller.name_of(each)}" for each in users)
            relays.append(Relay(f"{db} ({names})", _Declared(db, loop), is_quiet=True))
    return relays


def _by_database(
    users: Iterable[_T], used_by: Callable[[_T], Iterable[Any]]
) -> dict[Any, list[_T]]:
    """Return the sagas or pollers of each `db=`."""
    found: dict[Any, list[_T]] = {}
    for user in users:
        for db in used_by(user):
            found.setdefault(db, []).append(user)
    return found


@contextmanager
def relaying(
    relays: list[Relay], loop: StepsLoop, stop: Stop, *, prefix: str, nodes: str, ca: str | None
) -> Iterator[Relaying]:
    """Run the relays until the stop, which the block must request before it ends."""
    if not relays:
        yield Relaying(failing=list, await_end=lambda: None, loop=loop)
        return

    def watch() -> None:
        while not stop.requested.wait(STALLED_AFTER / 3):
            for relay in relays:
                relay.warn_if_stalled()

    def failing() -> list[str]:
        return [relay.label for relay in relays if relay.is_failing]

    def await_end() -> None:
        for thread in running:
            thread.join(stop.spare_time(FINISH_TIMEOUT))

    # The steps have another client, so that no request of theirs queues behind a relay's.
    with Client(nodes, ca=ca) as client:
        running = [
            threads.start("raftcoord-relay", relay.run, client, prefix, stop.requested)
            for relay in relays
        ]
        threads.start("raftcoord-relay-watch", watch)
        yield Relaying(failing=failing, await_end=await_end, loop=loop)
        await_end()
