"""The error hierarchy, shared by the server, the clients and the command line.

    RaftcoordError
    ├── CallerError                 the request is invalid; an unchanged retry fails again
    │   ├── Malformed               malformed             400
    │   ├── Unauthenticated         unauthenticated       401
    │   ├── Forbidden               forbidden             403
    │   ├── NotFound                not-found             404
    │   ├── MethodNotAllowed        method-not-allowed    405
    │   ├── SlowReader              slow-reader           408
    │   ├── BodyTooLarge            body-too-large        413
    │   ├── UnsupportedMedia        unsupported-media     415
    │   ├── UnknownParticipant      unknown-participant   422
    │   └── KeyReused               key-reused            422
    ├── StateError                  the request is valid, but the state does not allow it
    │   ├── UnknownSession          unknown-session       404
    │   ├── UnknownKey              unknown-key           404
    │   ├── UnknownRing             unknown-ring          404
    │   ├── UnknownMember           unknown-member        404
    │   ├── UnknownVersion          unknown-version       404
    │   ├── UnknownTransaction      unknown-transaction   404  does not mean aborted
    │   ├── UnknownRole             unknown-role          404
    │   ├── UnknownIdentity         unknown-identity      404
    │   ├── UnknownCredential       unknown-credential    404
    │   ├── SessionGone             session-gone          409
    │   ├── LockHeld                lock-held             409
    │   ├── AlreadyHeld             already-held          409
    │   ├── ModeConflict            mode-conflict         409
    │   ├── LimitMismatch           limit-mismatch        409
    │   ├── Deadlock                deadlock              409
    │   ├── NotHolder               not-holder            409
    │   ├── GrantOver               grant-over            409
    │   ├── WaitCancelled           wait-cancelled        409
    │   ├── SlotTaken               slot-taken            409
    │   ├── NotACounter             not-a-counter         409
    │   ├── VotesMissing            votes-missing         409
    │   ├── VoteConflict            vote-conflict         409
    │   ├── GuardFailed             guard-failed          409
    │   ├── TransactionDecided      transaction-decided   409
    │   ├── TransactionOpen         transaction-open      409
    │   ├── TransactionExists       transaction-exists    409
    │   ├── AlreadyPrepared         already-prepared      409
    │   ├── NotPrepared             not-prepared          409
    │   ├── SessionNeeded           session-needed        409
    │   ├── RingInUse               ring-in-use           409
    │   ├── MemberNeeded            member-needed         409
    │   ├── AccessBegun             access-begun          409
    │   ├── AccessOpen              access-open           409
    │   ├── RoleInUse               role-in-use           409
    │   ├── LastAdmin               last-admin            409
    │   ├── TransferFailed          transfer-failed       409
    │   ├── VersionConflict         version-conflict      409
    │   ├── HashChanged             hash-changed          409
    │   ├── Stale                   stale                 409
    │   ├── VersionForgotten        version-forgotten     410
    │   ├── Forgotten               forgotten             410
    │   ├── OutcomeLost             outcome-lost          410
    │   ├── RevisionForgotten       revision-forgotten    410
    │   ├── PreconditionFailed      precondition-failed   412
    │   └── LimitReached            limit-reached         429
    ├── ClusterError                the cluster cannot serve it now; nothing was executed
    │   ├── NotLeader               not-leader            421
    │   ├── NoLeader                no-leader             503
    │   ├── Overloaded              overloaded            503
    │   ├── RateLimited             rate-limited          429
    │   ├── StorageFull             storage-full          503
    │   ├── NotReady                not-ready             503
    │   ├── RevisionNotReached      revision-not-reached  504
    │   ├── UpgradeUnfinished       upgrade-unfinished    501
    │   └── InternalError           internal-error        500
    ├── OutcomeUnknown              outcome-unknown       503  it may have been executed
    └── NodeError                   this node cannot start or continue
        ├── DataDamaged             data-damaged          exit 65
        ├── UnknownFormat           format-unknown        exit 65
        ├── DataMissing             data-missing          exit 66
        ├── CannotApply             cannot-apply          exit 76
        │   └── NodeTooOld          node-too-old          exit 76
        ├── DataLocked              data-locked           exit 75
        ├── CannotListen            cannot-listen         exit 75
        └── ConfigInvalid           config-invalid        exit 78

Each class defines the party at fault (`blame`), an HTTP status, an exit status and a slug: the
stable name that programs compare. `detail` is the message for people, and `fields` has the same
facts for programs. Fields are sent unchanged, so they must be JSON values; durations are seconds.
"""

import re
from collections.abc import Mapping
from typing import Any, ClassVar, Literal, Self

Blame = Literal["caller", "state", "cluster", "unknown"]

ERRORS: "dict[str, type[RaftcoordError]]" = {}
"""Slug → class, for every error that defines its own slug."""
LONGEST_REST = 60.0
"""Longest backoff, in seconds, that a node can request from a client."""
CONTROLS = re.compile(
    r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u206f\ud800-\udfff]"
)
"""Characters that can control a terminal, break a line or reorder text (Unicode Annex 9 §2), and
lone surrogates, which cannot be encoded. `server/console/dom.js` has the same list.
"""
_CREDENTIAL = re.compile(
    r"([0-9a-f]{16}(?:\.|%2[Ee]))(?![0-9a-f-]{32})[\w-]{32,43}"
    r"|(operator(?:\.|%2[Ee]))[0-9a-f]{48,64}",
    re.ASCII,
)
"""A credential of `server.handling.auth`, even if it lacks so little that one could guess the rest.
The lookahead spares names that end with a hex digest or a UUID.
"""


def redacted(text: str) -> str:
    """Replace the secret part of each credential in a text by `***`."""
    return _CREDENTIAL.sub(lambda found: found.expand(r"\1\2***"), text)


def printable(text: str) -> str:
    """Replace each of `CONTROLS` by its Python escape, for a terminal or a log."""
    if text.isprintable():  # much faster than the pattern, and false for each of `CONTROLS`
        return text
    return CONTROLS.sub(lambda found: ascii(found[0])[1:-1], text)


def printable_json(line: str) -> str:
    """Replace each of `CONTROLS` in one line of JSON by its escape. The value stays the same."""
    return CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", line)


class RaftcoordError(Exception):
    """Base class of all errors. Used directly only for an unknown error from a newer node.

    Args:
        detail: message that names the failure, the value involved and the remedy.
        **fields: the same facts as JSON values; durations in seconds.

    Attributes:
        slug: stable name of the error, such as `lock-held`.
        blame: the party at fault: the caller, the state, the cluster, or unknown.
        revision: revision of the state in which a read failed; 0 for other errors.
        repeated: an earlier attempt got no response, and may still be executed after this error.
            Set by clients.
    """

    slug: ClassVar[str] = "error"
    status: ClassVar[int] = 500
    exit_code: ClassVar[int] = 1
    blame: ClassVar[Blame] = "unknown"
    revision: int = 0
    repeated: bool = False

    def __init__(self, detail: str, **fields: Any) -> None:
        super().__init__(detail)
        self.detail = detail
        self.fields = fields

    def __str__(self) -> str:
        return printable(super().__str__())

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        if "slug" in cls.__dict__:
            ERRORS[cls.slug] = cls

    def to_wire(self) -> dict[str, Any]:
        """Return `{"slug", "detail", "fields"}`, from which `from_wire` rebuilds the error."""
        return {"slug": self.slug, "detail": self.detail, "fields": self.fields}

    @staticmethod
    def from_wire(wire: Mapping[str, Any]) -> "RaftcoordError":
        """Rebuild an error from the output of `to_wire`.

        An unknown slug gives the base class, with the slug among the fields.
        """
        slug = wire["slug"]
        known = ERRORS.get(slug)
        if known is None:
            return RaftcoordError(wire["detail"], **{**wire["fields"], "slug": slug})
        return known(wire["detail"], **wire["fields"])

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, RaftcoordError):
            return NotImplemented
        return self.to_wire() == other.to_wire()

    def __hash__(self) -> int:
        return hash((self.slug, self.detail))

    def __reduce__(self) -> tuple[Any, ...]:
        # Exceptions are rebuilt from their positional arguments, which do not carry the fields.
        return (self._rebuild, (self.detail, self.fields))

    @classmethod
    def _rebuild(cls, detail: str, fields: dict[str, Any]) -> Self:
        return cls(detail, **fields)


def rest_wanted(error: RaftcoordError) -> float:
    """Return the seconds of backoff that an overloaded node requested.

    The result is 0 for other errors, after which another node may respond immediately.
    """
    wanted = error.fields.get("retry_after")
    if not isinstance(error, Overloaded | RateLimited | OutcomeUnknown) or not isinstance(
        wanted, int | float
    ):
        return 0.0
    return min(max(float(wanted), 0.0), LONGEST_REST)


class CallerError(RaftcoordError):
    """The request is invalid."""

    blame: ClassVar[Blame] = "caller"
    status = 400
    exit_code = 64


class Malformed(CallerError):
    """A field is invalid. Fields: field, allowed, limit, reason (if applicable)."""

    slug = "malformed"


class Unauthenticated(CallerError):
    """The credential is missing or invalid. Fields: reason."""

    slug = "unauthenticated"
    status = 401
    exit_code = 77


class Forbidden(CallerError):
    """The caller lacks permission. Fields: reason."""

    slug = "forbidden"
    status = 403
    exit_code = 77


class NotFound(CallerError):
    """No such route. Fields: path."""

    slug = "not-found"
    status = 404


class MethodNotAllowed(CallerError):
    """The route does not support this method. Fields: method, allowed."""

    slug = "method-not-allowed"
    status = 405


class SlowReader(CallerError):
    """The caller did not read its response and was disconnected. Fields: seconds."""

    slug = "slow-reader"
    status = 408


class BodyTooLarge(CallerError):
    """The body is larger than allowed. Fields: limit (bytes)."""

    slug = "body-too-large"
    status = 413


class UnsupportedMedia(CallerError):
    """The content type is not supported. Fields: allowed."""

    slug = "unsupported-media"
    status = 415


class UnknownParticipant(CallerError):
    """The transaction has no participant of this name. Fields: id, participant."""

    slug = "unknown-participant"
    status = 422


class KeyReused(CallerError):
    """The Idempotency-Key, or the `key` of `sql.transaction`, was used for another request.

    Fields: field, key."""

    slug = "key-reused"
    status = 422


class StateError(RaftcoordError):
    """The request is valid, but the current state does not allow it."""

    blame: ClassVar[Blame] = "state"
    status = 409
    exit_code = 1


class UnknownSession(StateError):
    """No such session, or it has ended. Fields: id."""

    slug = "unknown-session"
    status = 404


class UnknownKey(StateError):
    """No such key. Fields: key."""

    slug = "unknown-key"
    status = 404


class UnknownRing(StateError):
    """No ring of this name. Fields: ring."""

    slug = "unknown-ring"
    status = 404


class UnknownRole(StateError):
    """No role of this name. Fields: role."""

    slug = "unknown-role"
    status = 404


class UnknownIdentity(StateError):
    """No identity of this name. Fields: identity."""

    slug = "unknown-identity"
    status = 404


class UnknownCredential(StateError):
    """No credential with this public part. Fields: credential."""

    slug = "unknown-credential"
    status = 404


class AccessBegun(StateError):
    """Access control is already on."""

    slug = "access-begun"


class AccessOpen(StateError):
    """Access control is off; turn it on by creating the first admin."""

    slug = "access-open"


class RoleInUse(StateError):
    """The role is assigned to an identity. Fields: role, identity."""

    slug = "role-in-use"


class LastAdmin(StateError):
    """The change would leave the cluster without an admin."""

    slug = "last-admin"


class UnknownMember(StateError):
    """The ring or cluster has no such member. Fields: ring (for a ring), member."""

    slug = "unknown-member"
    status = 404


class UnknownVersion(StateError):
    """The ring or the keys have not reached this version. Fields: ring, version, current."""

    slug = "unknown-version"
    status = 404


class UnknownTransaction(StateError):
    """This cluster never issued the id; do not treat that as an abort. Fields: id."""

    slug = "unknown-transaction"
    status = 404


class SessionGone(StateError):
    """The session named in the command has ended. Fields: session."""

    slug = "session-gone"


class LockHeld(StateError):
    """The lock is held or delayed, or other clients are ahead in its queue.

    Fields: name, reason (held, delayed or queued), holders, queue (waiters),
    retry_after (seconds), opens_in (seconds, for a closed lock).
    """

    slug = "lock-held"


class AlreadyHeld(StateError):
    """This holder already has the lock. Fields: name, grant (token, session, owner, expires_in)."""

    slug = "already-held"


class ModeConflict(StateError):
    """The lock is in use in a different mode. Fields: name, mode, permits, limit, owner."""

    slug = "mode-conflict"


class LimitMismatch(StateError):
    """The semaphore is in use with a different limit. Fields: name, limit, wanted."""

    slug = "limit-mismatch"


class Deadlock(StateError):
    """Waiting would deadlock: a holder or earlier waiter is waiting for the caller.

    Fields: cycle (session, owner and lock name of each wait).
    """

    slug = "deadlock"


class NotHolder(StateError):
    """The grant has ended or belongs to another holder. Fields: name, token, owner."""

    slug = "not-holder"


class GrantOver(StateError):
    """The grant for this Idempotency-Key has ended; use a new key. Fields: name, token."""

    slug = "grant-over"


class WaitCancelled(StateError):
    """The acquire was cancelled before it was granted. Fields: name, reason."""

    slug = "wait-cancelled"


class SlotTaken(StateError):
    """Another owner claimed the slot first. Fields: name, slot, owner, meta."""

    slug = "slot-taken"


class NotACounter(StateError):
    """The value of the key, or the sum, is not a 64-bit integer. Fields: key, reason."""

    slug = "not-a-counter"


class VotesMissing(StateError):
    """Commit was requested before all votes were in; nothing changed. Fields: id, missing."""

    slug = "votes-missing"


class VoteConflict(StateError):
    """The participant has already cast the opposite vote. Fields: id, state, participant, vote."""

    slug = "vote-conflict"


class GuardFailed(StateError):
    """A guard failed, so nothing was changed. Fields: guard, present (actual state)."""

    slug = "guard-failed"


class TransactionDecided(StateError):
    """The request contradicts the decision, or came after it.

    Fields: id, state, decision, reason, guard.
    """

    slug = "transaction-decided"


class TransactionOpen(StateError):
    """There is no decision to acknowledge, retry or forget yet. Fields: id, state, reason."""

    slug = "transaction-open"


class TransactionExists(StateError):
    """The caller's key names another transaction. Fields: key, id, state, decision.

    A shrunk transaction no longer has its request to compare with, so the error also has the
    fields shrunk, same_ask, same_participants and same_meta.
    """

    slug = "transaction-exists"


class AlreadyPrepared(StateError):
    """The key has a prepared value. Fields: key, state, transaction, expires_in."""

    slug = "already-prepared"


class NotPrepared(StateError):
    """This value is not prepared under the key. Fields: key, state, transaction."""

    slug = "not-prepared"


class SessionNeeded(StateError):
    """Members of a handoff ring need a session. Fields: ring, member."""

    slug = "session-needed"


class RingInUse(StateError):
    """The handoff ring has members or awaits acknowledgements, so its keys may still be served.

    Fields: ring, members, waiting; for a change of settings also settings (those that differ).
    """

    slug = "ring-in-use"


class MemberNeeded(StateError):
    """Removing this member would leave the cluster without a quorum, or with a slow one.

    Fields: member, voters (remaining), connected (among those).
    """

    slug = "member-needed"


class TransferFailed(StateError):
    """Leadership did not move as requested. Fields: leader (the current one), member (`to`)."""

    slug = "transfer-failed"


class VersionConflict(StateError):
    """The ring is not at the expected version. Fields: ring, version, current."""

    slug = "version-conflict"


class PreconditionFailed(StateError):
    """If-None-Match, or a condition on a key, forbids the change.

    Fields: name, version (of a ring), reason, condition (its index in a commit of keys).
    """

    slug = "precondition-failed"
    status = 412


class HashChanged(StateError):
    """Two versions of the ring place keys by different algorithms, and cannot be compared.

    Fields: ring, before, after.
    """

    slug = "hash-changed"


class Stale(StateError):
    """A late duplicate of a completed request; it was not executed. Fields: seq.

    For an idempotency key of a lane, the fields are field, key and reason instead.
    """

    slug = "stale"


class VersionForgotten(StateError):
    """This version of the ring has been discarded. Fields: ring, version, oldest."""

    slug = "version-forgotten"
    status = 410


class Forgotten(StateError):
    """The transaction ended and its record was deleted; unfinished participants must roll back.

    Fields: id.
    """

    slug = "forgotten"
    status = 410


class OutcomeLost(StateError):
    """The outcome is not in the data that this cluster was restored from; unfinished participants
    must wait for an operator.

    Fields: id, cluster (the original one).
    """

    slug = "outcome-lost"
    status = 410


class RevisionForgotten(StateError):
    """Events after this revision, or this version of the keys, have been discarded.

    Fields: revision, oldest.
    """

    slug = "revision-forgotten"
    status = 410


class LimitReached(StateError):
    """A capacity limit is reached. Fields: field, limit, reason."""

    slug = "limit-reached"
    status = 429


class ClusterError(RaftcoordError):
    """The cluster cannot serve the request now. The request was not executed."""

    blame: ClassVar[Blame] = "cluster"
    status = 503
    exit_code = 69


class NotLeader(ClusterError):
    """Only the leader removes members and transfers leadership; send the request to `leader_http`.

    Fields: leader, leader_http.
    """

    slug = "not-leader"
    status = 421


class NoLeader(ClusterError):
    """No leader is known. Fields: retry_after."""

    slug = "no-leader"


class Overloaded(ClusterError):
    """The node is at its limit of concurrency or connections, or a queue is full.

    Fields: retry_after.
    """

    slug = "overloaded"


class RateLimited(ClusterError):
    """The caller exceeded its rate limit on this node.

    Fields: limit (requests per second), retry_after.
    """

    slug = "rate-limited"
    status = 429


class StorageFull(ClusterError):
    """Too many members have a full disk. Fields: reason."""

    slug = "storage-full"


class NotReady(ClusterError):
    """The node is starting, stopping or partitioned, its disk is full or hangs (`disk`), or a
    membership change is in progress (`not-now`).

    Fields: reason.
    """

    slug = "not-ready"


class RevisionNotReached(ClusterError):
    """The node did not reach `min_revision` in time. Fields: revision, wanted."""

    slug = "revision-not-reached"
    status = 504


class UpgradeUnfinished(ClusterError):
    """Some members do not support this feature yet. Fields: level (the cluster's)."""

    slug = "upgrade-unfinished"
    status = 501


class InternalError(ClusterError):
    """The request hit a bug.

    With `index`, the write was rolled back. With `incident`, it may have taken effect.

    Fields: incident (identifies it in the node's log), or index (of the log entry).
    """

    slug = "internal-error"
    status = 500
    exit_code = 70


class OutcomeUnknown(RaftcoordError):
    """The request may have been executed, or may still be.

    Fields: reason, idempotency_key (makes a retry safe; null if none was sent).
    """

    slug = "outcome-unknown"
    status = 503
    exit_code = 75
    blame: ClassVar[Blame] = "unknown"


class NodeError(RaftcoordError):
    """The node cannot start or continue; the process exits with `exit_code`."""

    blame: ClassVar[Blame] = "cluster"
    status = 503
    exit_code = 70


class DataDamaged(NodeError):
    """Stored data is corrupt. Fields: file, offset."""

    slug = "data-damaged"
    exit_code = 65


class UnknownFormat(NodeError):
    """The data was written by a newer version or another program. Fields: file, format, known."""

    slug = "format-unknown"
    exit_code = 65

    @classmethod
    def of(cls, what: str, format: int, known: int, **fields: Any) -> Self:  # noqa: A002
        """Return the error for data in `format`, raised by a build that reads `known`."""
        way_out = (
            "upgrade this node"
            if format > known
            else "start this node with the version that wrote it, or let it rejoin empty"
        )
        text = f"{what} has format {format}, and this version of raftcoord reads {known}: {way_out}"
        return cls(text, format=format, known=known, **fields)


class DataMissing(NodeError):
    """The data folder is empty although the member should have data. Fields: folder."""

    slug = "data-missing"
    exit_code = 66


class CannotApply(NodeError):
    """The log has an entry that this node cannot apply. Fields: index."""

    slug = "cannot-apply"
    exit_code = 76


class NodeTooOld(CannotApply):
    """The cluster uses features that this node lacks; upgrade the node. Fields: level, known."""

    slug = "node-too-old"

    @classmethod
    def at(cls, what: str, level: int, known: int) -> Self:
        """Return the error for data at `level`, raised by a build that supports up to `known`."""
        return cls(
            f"{what} has feature level {level}, and this version of raftcoord knows up to level"
            f" {known}: upgrade this node",
            level=level,
            known=known,
        )


class DataLocked(NodeError):
    """Another process uses the data folder. Fields: folder."""

    slug = "data-locked"
    exit_code = 75

    @classmethod
    def of(cls, folder: str) -> Self:
        """Return the error for this folder."""
        return cls(
            f"{folder} is in use by another process: stop that one first",
            folder=folder,
        )


class CannotListen(NodeError):
    """The node cannot bind an address: it is in use, or the network is not up yet. If only root
    may use the port, the exit status is 77.

    Fields: host, port.
    """

    slug = "cannot-listen"
    exit_code = 75


class PortReserved(CannotListen):
    """Only root may listen on this port."""

    exit_code = 77

    @classmethod
    def of(cls, host: str, port: int) -> Self:
        """Return the error for this address, with the remedies."""
        text = f"this user may not listen on {host}:{port}: choose a port from 1024 on, or give the"
        return cls(f"{text} node CAP_NET_BIND_SERVICE", host=host, port=port)


class ConfigInvalid(NodeError):
    """The configuration is invalid. Fields: field, allowed."""

    slug = "config-invalid"
    exit_code = 78
    blame: ClassVar[Blame] = "caller"
