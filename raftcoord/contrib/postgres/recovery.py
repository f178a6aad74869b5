"""Recovery: finishes abandoned prepared parts, delivers the outbox, and deletes old rows.

Presumed abort: the cluster may forget an aborted transaction, so a part of a forgotten one is
rolled back. It remembers a committed one until each part is known to have committed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from psycopg import errors

from raftcoord import arguments
from raftcoord.client import Client, Misused
from raftcoord.client.extensions import request
from raftcoord.client.options import Duration
from raftcoord.client.transactions import has_reached
from raftcoord.contrib.postgres import begin_hooks, copies, queue, relay, schema
from raftcoord.contrib.postgres.branches import (
    MAX_GID_BYTES,
    Damaged,
    await_standbys,
    commit,
    marked,
    prepared,
    roll_back,
)
from raftcoord.contrib.postgres.databases import driver_of, has_table, make_ready, run_alone
from raftcoord.contrib.postgres.drivers.psycopg3 import Connection
from raftcoord.contrib.postgres.identity import PREFIX, is_of_cluster, prefix_of
from raftcoord.contrib.postgres.transactions import acknowledge, acknowledge_abort
from raftcoord.errors import Forbidden, Forgotten, OutcomeLost, UnknownTransaction

MARKER_RETENTION: Final = "3 days"
"""Minimum age of a marker before it is deleted. `transaction` may take a day; `branch`, which may
take 30, dates its marker at the timeout."""
STEP_RETENTION: Final = "35 days"
"""Minimum time from a step's last request to the deletion of its row; exceeds every timeout."""
STEPS_PER_RUN: Final = 10_000
CHECKS_PER_RUN: Final = 1_000
"""Old rows of each table that a recovery with a prefix examines. Each costs a request."""
ORPHAN_AGE: Final = "5 minutes"
"""Age at which a part of another cluster with this cluster's name is reported. If that cluster
were still running, it would have finished the part."""

# Not starts_with(): with the C collation, it can lead to a scan of all this cluster's markers.
_OLD_MARKERS: Final = (
    "from raftcoord.branches where at < now() - %s::interval and strpos(gid, %s) = 1"
)
_OLD_STEPS: Final = "from raftcoord.steps where cluster = %s and at < now() - %s::interval"
# The second value says whether the ids are those of pending transactions, or of ended ones.
_EXPIRE_STEPS: Final = f"""
with batch as (
    select ctid as place, (transaction = any(%s)) = %s as is_pending {_OLD_STEPS}
    order by at limit %s for update skip locked
), renewed as (
    update raftcoord.steps set at = now()
    where ctid = any(array(select place from batch where is_pending))
)
delete from raftcoord.steps where ctid = any(array(select place from batch where not is_pending))
"""


class Part(NamedTuple):
    """One database's part of a transaction, or a message in its outbox, as found by `recover`.

    The outcome is one of:

    - `committed`, `rolled back`: the part is finished.
    - `sent`: the cluster has accepted the message or saga.
    - `open`: the transaction is undecided. A later recovery finishes the part.
    - `busy`: another session is finishing the part. A later recovery checks it again.

    These outcomes need an operator:

    - `forbidden`: another role prepared the part, or the client may not read its transaction.
    - `unknown`: the cluster does not know the transaction, or an earlier cluster of the same name
      began it.
    - `lost`: the cluster was restored from a backup without the decision.
    - `damaged`: the decision was commit, but the part was rolled back manually, or lost in a
      failover or restore of the database.
    - `rejected`: the message or saga cannot be passed on; the column `error` has the reason.

    Attributes:
        gid: name of the part in `pg_prepared_xacts`, or key of the message.
        transaction: id of the transaction; 0 for a rejected message.
        participant: name of the participant, or the receivers of a sent message.
        outcome: see above.
    """

    gid: str
    transaction: int
    participant: str
    outcome: str

    @property
    def needs_help(self) -> bool:
        """Whether only an operator can finish it."""
        return self.outcome in ("forbidden", "unknown", "lost", "damaged", "rejected")


def recover(
    client: Client, connection: Any, *, wait: Duration = 10.0, prefix: str = ""
) -> list[Part]:
    """Finish a database's decided parts, deliver its outbox, and return the parts and messages.

    Only parts prepared by this cluster's clients are finished. It creates no tables. Run it
    regularly; several processes may do so concurrently. If one dies, another takes over its
    messages after 10 seconds. At most 100 rejected rows of each table are returned.

    A committed part leaves its name in `raftcoord.branches` for some days, which tells it from one
    that was rolled back by hand. Only this cluster's rows are deleted, and every run reads past the
    others: delete those of a former cluster yourself, once it has no prepared parts.

    A copy of a database, such as a new shard, does not report the parts of its source, nor the
    source those of the copy. The exceptions are transactions of versions before 0.5, and those that
    were unfinished when the copy was first used: before you repair a `damaged` part, recover every
    copy. A copy also commits and acknowledges the prepared parts that it has inherited, so keep the
    source's recovery running. A physical backup from before the server's last restart does not
    report the parts since that restart; `raftcoord tx ls --state committed` keeps listing them.

    Example:
        stuck = [part for part in recover(client, connection) if part.needs_help]

    Args:
        client: client of the cluster that decides.
        connection: as for `transaction`. Its role must have prepared the parts or be a superuser.
            Connect directly, or through a PgBouncer database that only recovery uses: in any mode,
            sessions that wait for a prepared part can fill a shared pool.
        wait: seconds to wait, in all, for messages and sagas that others of their order follow.
        prefix: prefix of the client's rule for transactions, if it has one. Recovery then lists
            only the transactions with such keys, and keeps the rows of those that it may not read.

    Raises:
        psycopg.Error: a statement or the connection failed.
        Misused: the connection or the database cannot be used; the message says why.
        Unavailable: the cluster could not be reached. Run the recovery again later.
    """
    begin_hooks.connect(connection)
    connection, seconds = driver_of(connection), arguments.seconds("wait", wait)
    found = _recover_parts(client, connection, arguments.name("prefix", prefix))
    run_alone(connection, schema.REPAIR)
    found += [
        Part(*message, "sent") for message in relay.deliver(client, connection, rejected=True)
    ]
    found += deliver(client, connection, seconds)
    if has_table(connection, "steps"):
        _delete_old_steps(client, connection, prefix)
    return found + [Part(key, 0, "", "rejected") for key in relay.rejections(connection)]


def deliver(client: Client, connection: Connection, wait: float) -> list[Part]:
    """Pass the new messages and sagas of the outbox to the cluster; `wait` is as in `recover`."""
    sent = relay.deliver(client, connection) + queue.deliver(client, connection, wait)
    return [Part(*message, "sent") for message in sent]


def _delete_old_steps(client: Client, connection: Connection, key_prefix: str) -> None:
    """Delete old barrier rows of this cluster, unless it may still send a request for them."""
    cluster = request(client, "GET", "/v1/status").value["cluster"]
    # The extra hour collects rows, so that most runs need not list the transactions.
    query = f"select 1 {_OLD_STEPS} - interval '1 hour' limit 1"
    if not run_alone(connection, query, cluster, STEP_RETENTION):
        return
    if key_prefix:
        query = f"select transaction {_OLD_STEPS} order by at limit %s"
        rows = run_alone(connection, query, cluster, STEP_RETENTION, CHECKS_PER_RUN)
        ended = _ended(client, {number for (number,) in rows})
        run_alone(connection, _EXPIRE_STEPS, ended, False, cluster, STEP_RETENTION, len(rows))
        return
    # Open ones first: a transaction that is decided meanwhile is in a later list.
    states = "open", "committed", "undoing", "lost"
    pending = [record["id"] for state in states for record in _listed(client, state)]
    run_alone(connection, _EXPIRE_STEPS, pending, True, cluster, STEP_RETENTION, STEPS_PER_RUN)


def _ended(client: Client, numbers: Iterable[int]) -> list[int]:
    """Return the transactions that are known to need no participant's rows any more.

    A list with a prefix cannot tell: it lacks the transactions of other teams, which may have
    steps or parts in the same database.
    """
    ended = []
    for number in numbers:
        try:
            if has_reached(client.transaction_state(number), "finished"):
                ended.append(number)
        except (Forgotten, UnknownTransaction):
            ended.append(number)
        except (Forbidden, OutcomeLost):
            continue
    return ended


def _recover_parts(client: Client, connection: Connection, key_prefix: str) -> list[Part]:
    try:
        make_ready(connection, create=False)
    except Misused as error:
        if error.fields["reason"] in ("max_prepared_transactions", "setup"):
            return []  # no client can have prepared a part
        raise
    prefix = prefix_of(client)
    status = request(client, "GET", "/v1/status").value
    ancestors = status["ancestors"]
    found = _former_parts(connection, prefix, status)
    for gid in prepared(connection, prefix):
        number, participant = gid.removeprefix(prefix).split(":", 1)
        outcome = _finish(client, connection, gid, int(number), participant)
        found.append(Part(gid, int(number), participant, outcome))
    last_inherited = max((one["last_transaction"] for one in ancestors), default=0)
    return found + _reconcile(client, connection, prefix, last_inherited, key_prefix)


def _former_parts(connection: Connection, prefix: str, status: dict[str, Any]) -> list[Part]:
    """Return the parts of former clusters, which this cluster has no decision for.

    An ancestor's part is `lost` if the backup lacks its identity. A part is `unknown` if its
    cluster was replaced by a new one of the same name.
    """
    searches: dict[str, tuple[str, str | None]] = {status["cluster"]: ("unknown", ORPHAN_AGE)}
    searches |= {one["cluster"]: ("lost", None) for one in status["ancestors"]}
    found = []
    for cluster, (outcome, age) in searches.items():
        for gid in prepared(connection, f"{PREFIX}{cluster}-", age):
            if is_of_cluster(gid, cluster) and not gid.startswith(prefix):
                _, _, number, participant = gid.split(":", 3)
                found.append(Part(gid, int(number), participant, outcome))
    return found


def _finish(client: Client, connection: Connection, gid: str, number: int, participant: str) -> str:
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
            acknowledge_abort(client, state, participant)
            roll_back(connection, gid)
            return "rolled back"
        if state["decision"] is None:
            return "open"
        commit(connection, gid)
    except errors.ObjectNotInPrerequisiteState:
        return "busy"
    except errors.InsufficientPrivilege:
        return "forbidden"
    except Damaged:
        return "committed" if _is_acked(client, number, participant) else "damaged"
    acknowledge(client, number, participant)
    return "committed"


def _reconcile(
    client: Client,
    connection: Connection,
    prefix: str,
    last_inherited: int,
    key_prefix: str,
) -> list[Part]:
    """Send missing acknowledgements, delete old markers, and return committed parts that are gone.

    Args:
        last_inherited: highest transaction id of the ancestor clusters. The marker of a part that
            was acknowledged to one of them may have been deleted.
        key_prefix: the `prefix` of `recover`.
    """
    here = copies.locate(connection)
    # Prepared parts before markers: a part that commits meanwhile is in at least one of them.
    waiting: dict[str, tuple[int, str, copies.Location | None]] = {}
    for record in _listed(client, "committed", key_prefix):
        locations = copies.locations_in(record)
        for participant, entry in record["participants"].items():
            gid = f"{prefix}{record['id']}:{participant}"
            if not entry["acked"] and len(gid.encode()) <= MAX_GID_BYTES:
                waiting[gid] = record["id"], participant, locations.get(participant)
    present = set(prepared(connection, prefix))
    done = marked(connection, waiting)
    if done:
        await_standbys(connection)
    found = []
    for gid, (number, participant, location) in waiting.items():
        if gid in done:
            acknowledge(client, number, participant)
        elif (
            gid not in present
            and location is not None
            and copies.is_own(connection, here, location)
            and not _is_acked(client, number, participant)
        ):
            outcome = "lost" if number <= last_inherited else "damaged"
            found.append(Part(gid, number, participant, outcome))
    if key_prefix:
        _delete_ended_markers(client, connection, prefix)
    else:
        query = f"delete {_OLD_MARKERS} and gid <> all(%s)"
        run_alone(connection, query, MARKER_RETENTION, prefix, list(waiting))
    return found


def _delete_ended_markers(client: Client, connection: Connection, prefix: str) -> None:
    """Delete the old markers whose transactions are known to have ended."""
    query = f"select gid {_OLD_MARKERS} order by at limit %s"
    rows = run_alone(connection, query, MARKER_RETENTION, prefix, CHECKS_PER_RUN)
    numbers = {gid: int(gid.removeprefix(prefix).partition(":")[0]) for (gid,) in rows}
    ended = set(_ended(client, set(numbers.values())))
    if gids := [gid for gid, number in numbers.items() if number in ended]:
        run_alone(connection, "delete from raftcoord.branches where gid = any(%s)", gids)


def _is_acked(client: Client, number: int, participant: str) -> bool:
    """Return whether another process has committed the part and acknowledged it."""
    try:
        participants = client.transaction_state(number)["participants"]
    except (Forgotten, UnknownTransaction):
        return True
    return participants.get(participant, {"acked": True})["acked"] is True


def _listed(client: Client, state: str, key_prefix: str = "") -> Iterator[dict[str, Any]]:
    """Yield the transactions in this state whose keys have the prefix."""
    narrowed = f"&prefix={quote(key_prefix, safe='')}" if key_prefix else ""
    after = ""
    while True:
        target = f"/v1/transactions?state={state}&limit=1000{narrowed}{after}"
        page = request(client, "GET", target).value
        yield from page["transactions"]
        if page["next"] is None:
            return
        after = f"&after={page['next']}"
