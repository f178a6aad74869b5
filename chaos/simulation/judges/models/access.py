"""Access control: every successful request is allowed by the roles at its revision.

The model is built from the commands that change access. A log entry is checked against the state
before it. A response without an entry must be allowed by some state at or after its revision,
because the server checks again when it responds and a right may have been restored by then.

From feature level 5 on, a holder releases without a rule, and a credential's waits end with it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from typing import NamedTuple

from chaos.history import Invoke, Result
from chaos.simulation.judges.base import ACCESS
from chaos.simulation.judges.models.model import Entry, Model, completed_requests, request_of
from chaos.simulation.violation import Violation
from raftcoord.commands import (
    AcknowledgeTransaction,
    AcquireLock,
    AcquireLocks,
    AddToKey,
    AdvanceClock,
    AnyCommand,
    BeginTransaction,
    CancelAcquire,
    CancelWait,
    Choice,
    ClaimRun,
    CommitKeys,
    CommitTransaction,
    DeleteKeys,
    ForgetTransaction,
    FoundCluster,
    KeepAlive,
    NoteCallbacks,
    PutKey,
    Queued,
    RaiseLevel,
    RefreshLock,
    ReleaseLock,
    ReleaseLocks,
    ReportFailure,
    RetryCallbacks,
    RollbackTransaction,
    Span,
    StepRun,
    VoteTransaction,
)
from raftcoord.commands.access import (
    OPERATOR,
    BeginAccess,
    DeleteCredential,
    DeleteIdentity,
    DeleteRole,
    PutCredential,
    PutIdentity,
    PutRole,
    Rule,
)
from raftcoord.errors import Forbidden, RaftcoordError, Unauthenticated
from raftcoord.machine.events import RequestId

_RANK = {"read": 1, "write": 2, "admin": 3}
_ALL = Rule("admin", "*")
_BY_NODES = (AdvanceClock, FoundCluster, RaiseLevel, NoteCallbacks, CancelAcquire)
BY_TRANSACTION = (
    BeginTransaction,
    VoteTransaction,
    CommitTransaction,
    RollbackTransaction,
    AcknowledgeTransaction,
    ReportFailure,
    RetryCallbacks,
    ForgetTransaction,
)
"""Commands whose permission `OwnerModel` checks."""
_VERBS = {"rights.read": "read", "rights.acquire": "write", "rights.release": "write"}

_HOLDERS_RELEASE = _WAITS_END = 5
"""Feature levels of these rules."""


class _Wait(NamedTuple):
    """The caller of a queued request. `credential` is empty if its end leaves the wait alone."""

    identity: str
    credential: str


class _Tables(NamedTuple):
    """The access tables after a revision."""

    revision: int
    roles: dict[str, tuple[Rule, ...]]
    identities: dict[str, tuple[str, ...]]
    credentials: dict[str, str]

    def allows(self, identity: str, verb: str, name: str) -> bool:
        """Return whether the identity may do this to a lock; an empty name means everything."""
        return name.startswith(tuple(self.prefixes(identity, verb, "locks" if name else "*")))

    def prefixes(self, identity: str, verb: str, kind: str) -> Iterator[str]:
        """Yield the prefixes of the names of one kind to which the identity may do this."""
        for role in self.identities.get(identity, ()):
            for rule in self.roles.get(role, ()):
                if rule.kind in (kind, "*") and _RANK[rule.verb] >= _RANK[verb]:
                    yield rule.prefix

    def changed(self, revision: int, command: AnyCommand) -> _Tables | None:
        """Return the tables after this command, or None if it does not change them."""
        roles, identities = {**self.roles}, {**self.identities}
        credentials = {**self.credentials}
        if isinstance(command, BeginAccess):
            roles["admin"] = (_ALL,)
            identities[command.identity] = ("admin", *identities.get(command.identity, ()))
            credentials[command.credential] = command.identity
        elif isinstance(command, PutRole):
            roles[command.name] = command.rules
        elif isinstance(command, DeleteRole):
            del roles[command.name]
        elif isinstance(command, PutIdentity):
            identities[command.name] = command.roles
        elif isinstance(command, DeleteIdentity):
            del identities[command.name]
            credentials = {
                key: owner for key, owner in credentials.items() if owner != command.name
            }
        elif isinstance(command, PutCredential):
            credentials[command.credential] = command.identity
        elif isinstance(command, DeleteCredential):
            credentials.pop(command.credential, None)  # it may have expired, but still be stored
        else:
            return None
        return _Tables(revision, roles, identities, credentials)


class AccessModel(Model):
    """Model of roles, identities and credentials."""

    def __init__(self) -> None:
        self._history = [_Tables(0, {}, {}, {})]
        self._waiting: dict[RequestId, _Wait] = {}
        self._expires: dict[str, int] = {}
        self._ended: dict[str, tuple[int, int]] = {}  # log index and clock, by credential
        self._holders: dict[object, str] = {}  # owner, by token; only from `_HOLDERS_RELEASE` on
        self._pending: dict[str, Invoke] = {}

    def read(self, entry: Entry) -> None:
        self._expire(entry)
        tables, command = self._history[-1], entry.command
        self._follow_grants(entry)
        if self._waiting:
            self._check_waits(entry, tables)
        if command is None or isinstance(entry.reply, RaftcoordError):
            return
        identity, credential = entry.envelope.identity, entry.envelope.credential
        if tables.credentials and not isinstance(command, _BY_NODES):
            _check_command(tables, identity, credential, command, entry.machine.level)
            if isinstance(command, ClaimRun | StepRun) and identity != OPERATOR:
                _check_worker(tables, entry, command)
        if isinstance(entry.reply, Queued):
            ending = credential if entry.machine.level >= _WAITS_END else ""
            self._waiting[request_of(entry.envelope)] = _Wait(identity, ending)
        if isinstance(command, PutCredential) and command.ttl is not None:
            self._expires[command.credential] = entry.now + command.ttl
        after = tables.changed(entry.revision, command)
        if after is not None:
            self._append(entry, after)

    def _append(self, entry: Entry, after: _Tables) -> None:
        for credential in self._history[-1].credentials.keys() - after.credentials.keys():
            self._ended[credential] = entry.number, entry.clock
            self._expires.pop(credential, None)
        self._history.append(after)
        owners = [owner for one, owner in after.credentials.items() if one not in self._expires]
        if after.credentials and not any(after.allows(owner, "admin", "") for owner in owners):
            raise Violation(ACCESS, "no administrator is left whose credential never expires")

    def _expire(self, entry: Entry) -> None:
        if due := {one for one, expires in self._expires.items() if expires <= entry.clock}:
            tables = self._history[-1]
            left = {one: owner for one, owner in tables.credentials.items() if one not in due}
            self._append(entry, tables._replace(revision=entry.revision, credentials=left))
        if entry.last and not isinstance(entry.command, DeleteCredential | DeleteIdentity):
            for credential, expires in self._expires.items():
                if entry.machine.access.credentials.get(credential) is None:
                    raise Violation(ACCESS, f"credential {credential} ends before {expires} ms")

    def _follow_grants(self, entry: Entry) -> None:
        for event in entry.events:
            if event.kind == "lock.released":
                self._holders.pop(event.data.token, None)
            elif event.kind == "lock.granted" and entry.machine.level >= _HOLDERS_RELEASE:
                self._holders[event.data.reply.token] = event.data.reply.owner

    def _check_waits(self, entry: Entry, tables: _Tables) -> None:
        """Check ended waits against the old tables: deadlines fire before the entry's command."""
        for request, name, outcome in completed_requests(entry.events):
            identity, credential = self._waiting.pop(request, (OPERATOR, ""))
            if identity == OPERATOR or not tables.credentials:
                continue
            may = tables.allows(identity, "write", name) and credential not in self._ended
            if may and isinstance(outcome, Forbidden | Unauthenticated):
                raise Violation(ACCESS, f"{identity} may wait for {name}, but is forbidden")
            if not may and not isinstance(outcome, RaftcoordError):
                raise Violation(ACCESS, f"the waiter {identity} gets {name} without permission")
        for wait in self._waiting.values() if self._ended and not entry.backlog else ():
            number, clock = self._ended.get(wait.credential, (entry.number, entry.clock))
            if number < entry.number and clock < entry.clock:
                raise Violation(ACCESS, f"a wait of {wait.identity} outlasts its credential")

    def since(self, revision: int) -> list[_Tables]:
        """Return the tables at a revision, and all later ones."""
        later = bisect_right(self._history, revision, key=lambda tables: tables.revision)
        return self._history[later - 1 :]

    # Responses to clients.

    def invoked(self, time: float, line: Invoke) -> None:
        if line.kind in _VERBS:
            self._pending[line.id] = line

    def completed(self, time: float, line: Result) -> None:
        request = self._pending.pop(line.id, None)
        if request is None or line.status is None or line.status >= 500 or line.revision is None:
            return
        is_release = request.kind == "rights.release"
        if is_release and line.slug == Forbidden.slug:
            holder = request.arguments["owner"]  # unique to one client
            if self._holders.get(request.arguments["token"]) == holder:
                raise Violation(ACCESS, f"{holder} may not release its own lock")
        if line.slug in (Forbidden.slug, Unauthenticated.slug):
            return
        if is_release and line.status == 200:
            return  # `read` and the model of locks have checked its entry
        public = str(request.arguments["credential"]).partition(".")[0]
        name, verb = str(request.arguments["name"]), _VERBS[request.kind]
        for tables in self.since(line.revision):
            if not tables.credentials:
                return
            owner = tables.credentials.get(public)
            if owner is not None and tables.allows(owner, verb, name):
                return
        text = f"{request.node} answers {request.kind} of {name} with {line.status} at revision"
        raise Violation(ACCESS, f"{text} {line.revision}, but the caller lacks permission")


def _check_command(
    tables: _Tables, identity: str, credential: str, command: AnyCommand, level: int
) -> None:
    if identity == OPERATOR or (isinstance(command, KeepAlive) and not identity):
        return
    text = f"{identity or 'anonymous'} runs {type(command).__name__}"
    if tables.credentials.get(credential) != identity:
        raise Violation(ACCESS, f"{text} with an invalid credential")
    for verb, span in _spans(command) if isinstance(command, CommitKeys) else ():
        allowed = (Span.of_prefix(one.encode()) for one in tables.prefixes(identity, verb, "keys"))
        if not any(one.start <= span.start and span.end <= one.end for one in allowed):
            raise Violation(ACCESS, f"{text} without permission to {verb} {span}")
    if isinstance(command, ReleaseLock | ReleaseLocks) and level >= _HOLDERS_RELEASE:
        return  # the model of locks checks that the caller was the holder
    for name in _names(command):
        if not tables.allows(identity, "write", name):
            raise Violation(ACCESS, f"{text} without permission for {name or 'everything'}")


def _check_worker(tables: _Tables, entry: Entry, command: ClaimRun | StepRun) -> None:
    """Check that the sender of a claim or step may use its session and all runs of its saga."""
    identity = entry.envelope.identity
    text = f"{identity} runs {type(command).__name__} without permission for"
    if not command.prefix.startswith(tuple(tables.prefixes(identity, "write", "transactions"))):
        raise Violation(ACCESS, f"{text} the transactions {command.prefix}")
    session = entry.machine.sessions.live(command.session)
    is_foreign = session is not None and session.identity not in ("", identity)
    if is_foreign and "" not in tables.prefixes(identity, "admin", "sessions"):
        raise Violation(ACCESS, f"{text} session {command.session}")


def _spans(command: CommitKeys) -> Iterator[tuple[str, Span]]:
    """Yield the keys that any branch of a commit reads or writes, with that verb."""
    for part in command.parts():
        if isinstance(part, PutKey | AddToKey):
            yield "write", Span.of_key(part.key)
        elif not isinstance(part, Choice):
            yield "write" if isinstance(part, DeleteKeys) else "read", part.span


def _names(command: AnyCommand) -> tuple[str, ...]:
    """Return the locks that a command affects; an empty name requires a right to everything."""
    if isinstance(command, AcquireLock | ReleaseLock | RefreshLock | CancelWait):
        return (command.name,)
    if isinstance(command, ClaimRun | StepRun):
        return (command.prefix,)
    if isinstance(command, AcquireLocks):
        return command.names
    if isinstance(command, ReleaseLocks):
        return tuple(command.tokens)
    return () if isinstance(command, (CommitKeys, *BY_TRANSACTION)) else ("",)
