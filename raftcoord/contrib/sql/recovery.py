"""The relay: finishes abandoned prepared parts, delivers the outbox, and deletes old rows.

Presumed abort: the cluster may forget an aborted transaction, so a part of a forgotten one is
rolled back. It remembers a committed one until each part is known to have committed.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from datetime import timedelta
from itertools import chain
from typing import Any, Final, NamedTuple

from raftcoord.client import Client, Misused
from raftcoord.client.extensions import request
from raftcoord.client.options import Duration
from raftcoord.client.sagas.previous_release import is_unknown
from raftcoord.contrib.sql import clean_up, databases, delivery
from raftcoord.contrib.sql.blocking import complete, entered
from raftcoord.contrib.sql.identity import PREFIX, cluster_in, gid_of, prefix_of
from raftcoord.contrib.sql.operations.parts import (
    Damaged,
    Location,
    Parts,
    Unfinished,
    locations_in,
)
from raftcoord.contrib.sql.operations.portable import Portable
from raftcoord.contrib.sql.runs import audit
from raftcoord.contrib.sql.two_phase.stages import acknowledge, acknowledge_abort
from raftcoord.errors import Forbidden, Forgotten, Malformed, OutcomeLost, UnknownTransaction
from raftcoord.shared import arguments

ORPHAN_AGE: Final = timedelta(minutes=5)
"""Age at which a part of another cluster with this cluster's name is reported. If that cluster
were still running, it would have finished the part."""


class Part(NamedTuple):
    """One database's part of a transaction, or a message in its outbox, as found by `recover`.

    The outcome is one of:

    - `committed`, `rolled back`: the part is finished.
    - `sent`: the cluster has accepted the message, saga, signal or cancel.
    - `duplicate`: the row has begun nothing, because its `key` names an earlier run of the `Saga`.
      If an interrupted attempt of this row may have begun that run, the outcome is `sent`.
    - `open`: the transaction is undecided. A later pass finishes the part.
    - `busy`: another session holds the part, or is finishing it. A later pass checks it again.

    These outcomes need an operator:

    - `forbidden`: another role prepared the part, or the client may not read its transaction.
    - `unknown`: the cluster does not know the transaction, or an earlier cluster of the same name
      began it.
    - `lost`: the cluster was restored from a backup without the decision.
    - `damaged`: the decision was commit, but the part was rolled back manually, or lost in a
      failover or restore of the database.
    - `stranded`: a MySQL server has lost track of the part, which holds its rows until a restart.
    - `rejected`: the message or saga cannot be passed on; the column `error` has the reason.

    Attributes:
        gid: name of the part, or key of the message.
        transaction: id of the transaction; 0 for a rejected message.
        participant: name of the participant, the receivers of a sent message, the wait of a
            signal, or `cancel`.
        outcome: see above.
    """

    gid: str
    transaction: int
    participant: str
    outcome: str

    @property
    def needs_help(self) -> bool:
        """Whether only an operator can finish it."""
        return self.outcome in ("forbidden", "unknown", "lost", "damaged", "stranded", "rejected")


def recover(
    client: Client, connection: Any, *, wait: Duration = 10.0, prefix: str = ""
) -> list[Part]:
    """Finish a database's decided parts, deliver its outbox, and return the parts and messages.

    A part is one database's share of a two-phase commit. The call finishes only the parts that
    this cluster's clients have prepared, and creates no tables. Run it regularly; several processes
    may do so concurrently. If one dies, another takes over its messages after 12 seconds. The
    result has at most 100 rejected rows of each table.

    Rows of a `Saga` whose window in the cluster is full stay in the outbox, and are not in the
    result. A later call passes them on, once workers have finished some of its runs.

    For a `Saga` with `db=`, the call also passes on signals and cancels, marks the runs that are
    `lost`, and deletes the rows of runs 35 days after their end.

    Each committed part leaves a marker row for some days, by which the relay tells it from a part
    that was rolled back by hand. The relay deletes only the markers of its own cluster, and the
    others slow it down. Delete those of a former cluster yourself, once it has no prepared parts.

    If you copy a PostgreSQL database, as for a new shard, the relay tells the copy's parts from the
    source's. It may confuse those of transactions that were unfinished when the copy was first
    used, so recover every copy before you repair a `damaged` part. The copy's relay also commits
    and acknowledges the prepared parts that it has inherited, so keep the source's running too.

    If you restore a physical backup that is older than the server's last restart, the relay cannot
    tell that parts prepared since that restart are missing. `raftcoord tx ls --state committed`
    keeps listing their transactions.

    Example:
        stuck = [part for part in recover(client, connection) if part.needs_help]

    Args:
        client: client of the cluster that decides.
        connection: as for `transaction`, or of psycopg2 or SQLite. In PostgreSQL, its role must
            have prepared the parts or be a superuser. Connect directly, or through a PgBouncer
            database that only the relay uses: in any mode, sessions that wait for a prepared part
            can fill a shared pool.
        wait: total seconds that the call may wait for messages and sagas to finish, so that it
            can pass on the next ones with the same `order`. A later call passes on the rest.
        prefix: prefix of the client's rule for transactions, if it has one. The relay then lists
            only the transactions with such keys, and keeps the rows of those that it may not read.

    Raises:
        The driver's error: a statement or the connection failed.
        Misused: the connection or the database cannot be used; the message says why. If only the
            right to list prepared parts is missing, the outbox has been delivered.
        Unavailable: the cluster could not be reached. Call this function again later.
    """
    seconds = arguments.seconds("wait", wait)
    recovery = Recovery(client, connection, arguments.name("prefix", prefix))
    found = recovery.run(seconds)
    while recovery.clean_up():
        found += recovery.deliver(0)
    if recovery.refusal is not None:
        raise recovery.refusal
    return found


def rejections(connection: Any) -> dict[str, str]:
    """Return the reasons for the rows that `recover` reports as rejected, by key."""
    db = databases.blocking(connection, begins=True)
    with entered(db.reporting_loss(owns_transaction=True)):
        return db.records().rejections()


def lacks_tables(connection: Any) -> bool:
    """Return whether MySQL or SQLite has no outbox. PostgreSQL is not checked."""
    db = databases.blocking(connection, begins=True)
    if not isinstance(db, Portable):
        return False
    with entered(db.reporting_loss(owns_transaction=True)):
        return not complete(db.read("select count(*) from raftcoord_outbox where 1 = 0"))


class Recovery:
    """The three jobs of `recover` on one connection, for a service that schedules them itself.

    Args:
        key_prefix: the `prefix` of `recover`.
        limit: seconds after which a delivery leaves the rest of a table to the next one.

    Attributes:
        refusal: why the last `run` could not finish prepared parts, such as a missing privilege.
    """

    def __init__(
        self, client: Client, connection: Any, key_prefix: str = "", *, limit: float = math.inf
    ) -> None:
        self.refusal: Misused | None = None
        self._client = client
        self._db = databases.blocking(connection, begins=True)
        self._records = self._db.records()
        self._key_prefix = key_prefix
        self._limit = limit
        self._delivery = delivery.Delivery(client, self._records, limit)
        self._kept_markers = clean_up.KeptMarkers()
        self._slices: Iterator[None] | None = None
        """The rest of a clean-up. A later `run` lets it go on."""

    def _reporting_loss(self) -> AbstractContextManager[None]:
        return entered(self._db.reporting_loss(owns_transaction=True))

    def run(self, wait: float) -> list[Part]:
        """Finish the decided parts, deliver the outbox, and schedule a clean-up."""
        client = self._client
        records = self._records
        with self._reporting_loss():
            found, old_markers = self._recover_parts(records.check())
            records.maintain()
            sent = records.relay(client, self._limit, rejected=True) + self._delivery.deliver(wait)
            found += [Part(*message) for message in sent]
            found += [Part(key, 0, "", "rejected") for key in records.rejections()]
        if self._slices is None:
            old_steps = clean_up.steps(client, records, self._key_prefix)
            runs = audit.slices(client, records)
            self._slices = chain(old_markers, clean_up.orders(records), old_steps, runs)
        return found

    def deliver(self, wait: float) -> list[Part]:
        """Pass new messages and sagas to the cluster."""
        with self._reporting_loss():
            sent = self._delivery.deliver(wait)
        return [Part(*message) for message in sent]

    @property
    def has_waiting_order(self) -> bool:
        """Whether the last delivery has left rows behind an unfinished one."""
        return self._delivery.has_waiting_order

    def clean_up(self) -> bool:
        """Delete one slice of old rows, or check one of runs. Return whether more may be left."""
        if self._slices is not None:
            with self._reporting_loss():
                for _ in self._slices:
                    return True
        self._slices = None
        return False

    def _recover_parts(self, parts: Parts | None) -> tuple[list[Part], Iterator[None]]:
        """Finish the decided parts. Return all parts, and the clean-up of their markers."""
        self.refusal = None
        if parts is None:
            return [], iter(())
        try:
            return complete(
                _recover_parts(self._client, parts, self._key_prefix, self._kept_markers)
            )
        except Misused as error:
            if error.fields.get("reason") != "setup":
                raise
            self.refusal = error  # the outbox needs other rights, and must not wait for these
            return [], iter(())


async def _recover_parts(
    client: Client, parts: Parts, key_prefix: str, kept_markers: clean_up.KeptMarkers
) -> tuple[list[Part], Iterator[None]]:
    prefix = prefix_of(client)
    status = request(client, "GET", "/v1/status").value
    found = await _former_parts(parts, prefix, status)
    for gid in await parts.prepared(prefix):
        number, participant = gid.removeprefix(prefix).split(":", 1)
        outcome = await _finish(client, parts, gid, int(number), participant)
        found.append(Part(gid, int(number), participant, outcome))
    last_inherited = max((one["last_transaction"] for one in status["ancestors"]), default=0)
    here = await parts.locate()
    waiting = _unacknowledged(client, prefix, key_prefix)
    found += await _reconcile(client, parts, prefix, here, waiting, last_inherited)
    if key_prefix:
        old_markers = clean_up.ended_markers(client, parts, prefix, kept_markers)
    else:
        old_markers = clean_up.markers(parts, prefix, kept=waiting)
    # Both passes find a part that was listed, but is stranded.
    return list(dict.fromkeys(found)), old_markers


async def _former_parts(parts: Parts, prefix: str, status: dict[str, Any]) -> list[Part]:
    """Return the parts of former clusters, which this cluster has no decision for.

    An ancestor's part is `lost` if the backup lacks its identity. A part is `unknown` if its
    cluster was replaced by a new one of the same name.
    """
    searches: dict[str, tuple[str, timedelta | None]] = {status["cluster"]: ("unknown", ORPHAN_AGE)}
    searches |= {one["cluster"]: ("lost", None) for one in status["ancestors"]}
    found = []
    for cluster, (outcome, age) in searches.items():
        for gid in await parts.prepared(f"{PREFIX}{cluster}-", age):
            if cluster_in(gid) == cluster and not gid.startswith(prefix):
                _, _, number, participant = gid.split(":", 3)
                found.append(Part(gid, int(number), participant, outcome))
    return found


async def _finish(client: Client, parts: Parts, gid: str, number: int, participant: str) -> str:
    try:
        state: Mapping[str, Any] = client.transaction_state(number)
    except UnknownTransaction:
        return "unknown"
    except OutcomeLost:
        return "lost"
    except Forbidden:
        return "forbidden"
    except Forgotten:
        state = {"decision": "abort"}
    participants = state.get("participants")
    if participants and participant not in participants:
        state = {"decision": "abort"}  # without its vote, commit was never decided
    try:
        if state["decision"] == "abort":
            if await parts.is_held(gid):
                return "busy"
            # A rollback leaves no trace, so after a crash no recovery would acknowledge it.
            await acknowledge_abort(client, state, participant)
            await parts.roll_back(gid)
            return "rolled back"
        if state["decision"] is None:
            return "open"
        await parts.commit(gid)
    except Unfinished as error:
        return str(error)
    except Damaged:
        return "committed" if _is_acked(client, number, participant) else "damaged"
    await acknowledge(client, number, participant)
    return "committed"


class _Waiting(NamedTuple):
    """A part of a committed transaction that has not been acknowledged."""

    number: int
    participant: str
    location: Location | None


def _unacknowledged(client: Client, prefix: str, key_prefix: str) -> dict[str, _Waiting]:
    """Return the parts that the cluster is waiting for, in any database, by name."""
    try:
        committed = list(clean_up.listed(client, "committed", key_prefix, parts="true"))
    except Malformed as error:
        if not is_unknown(error, "parts"):
            raise
        committed = list(clean_up.listed(client, "committed", key_prefix))
    waiting = {}
    for record in committed:
        locations = locations_in(record)
        for participant, entry in record["participants"].items():
            if not entry["acked"]:
                gid = gid_of(prefix, record["id"], participant)
                waiting[gid] = _Waiting(record["id"], participant, locations.get(participant))
    return waiting


async def _reconcile(
    client: Client,
    parts: Parts,
    prefix: str,
    here: Location,
    waiting: Mapping[str, _Waiting],
    last_inherited: int,
) -> list[Part]:
    """Send missing acknowledgements, and return the committed parts that are gone.

    Args:
        last_inherited: highest transaction id of the ancestor clusters. The marker of a part that
            was acknowledged to one of them may have been deleted.
    """
    # Prepared parts before markers: a part that commits meanwhile is in at least one of them.
    present = set(await parts.prepared(prefix))
    done = await parts.committed(waiting)
    stranded = await parts.stranded(waiting.keys() - present - done)
    found = []
    for gid, (number, participant, location) in waiting.items():
        if gid in done:
            await acknowledge(client, number, participant)
        elif gid in stranded:
            found.append(Part(gid, number, participant, "stranded"))
        elif (
            gid not in present
            and location is not None
            and await parts.is_own(here, location)
            and not _is_acked(client, number, participant)
        ):
            outcome = "lost" if number <= last_inherited else "damaged"
            found.append(Part(gid, number, participant, outcome))
    return found


def _is_acked(client: Client, number: int, participant: str) -> bool:
    """Return whether another process has committed the part and acknowledged it."""
    try:
        participants = client.transaction_state(number)["participants"]
    except (Forgotten, UnknownTransaction):
        return True
    return participants.get(participant, {"acked": True})["acked"] is True
