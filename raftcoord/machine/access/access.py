"""Roles, identities, credentials, and the permission check.

- Until the first credential exists, every command is allowed.
- After that, a command needs a rule in one of its identity's roles. The check runs when the command
  is applied, so a revocation takes effect with its log entry.
- Only the identity that opened a session may use it. Session admins may also end it.
- From feature level 5 on, a holder needs no rule to give up what it holds (`holders`).
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Any, TypeVar

from msgspec import Struct

from raftcoord.commands import (
    CREDENTIAL_LIFETIMES,
    HOLDERS_RELEASE,
    TRANSACTION_PREFIXES,
    AccessBounds,
    Command,
    Need,
    TransactionNeed,
    Verb,
    lock_need,
)
from raftcoord.commands.access import OPERATOR, VERBS, Rule, unknown_credential
from raftcoord.commands.refusals import refuse
from raftcoord.commands.sessions import KeepAlive
from raftcoord.errors import Deadlock, Forbidden, RaftcoordError, Unauthenticated
from raftcoord.machine.locks.deadlocks import deadlock_error
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.tables import Record, Store, Table

ALL_RIGHTS = Rule("admin", "*")
MAX_NAMED_PREFIXES = 3
"""Prefixes that an error names. Errors are replicated, so a change needs a new feature level."""

_R = TypeVar("_R")


class Role(Record, frozen=True):
    """Rules of a role."""

    rules: tuple[Rule, ...]


class Identity(Record, frozen=True):
    """Roles of an identity."""

    roles: tuple[str, ...]


class Credential(Record, frozen=True):
    """Identity that a credential authenticates, and the SHA-256 of the whole credential."""

    identity: str
    digest: bytes


class Lifetime(Record, frozen=True):
    """Lifetime of a credential: its length in ms, and its end in cluster time."""

    ttl: int
    expires: int


class IdentityView(Struct, frozen=True, gc=False):
    """Identity as shown to operators, with the public parts of its credentials."""

    name: str
    roles: tuple[str, ...]
    credentials: tuple[str, ...]


class RoleView(Struct, frozen=True, gc=False):
    """Role as shown to operators."""

    name: str
    rules: tuple[Rule, ...]


class RuleIndex(Struct, frozen=True):
    """Rules of a role, indexed by prefix.

    A role may have hundreds of rules, and one entry may check 64 names.

    Args:
        of: the indexed role.
        prefixes: (verb, kind) → the sorted prefixes of the names that it is granted for. None of
            them starts with another, so only the last one before a name can match it.
    """

    of: Role
    prefixes: dict[tuple[str, str], list[str]]

    def covers(self, need: Need) -> bool:
        """Return whether one of the rules grants the permission."""
        name = need.name
        for kind in (need.kind, "*"):
            prefixes = self.prefixes.get((need.verb, kind))
            if prefixes and name.startswith(prefixes[bisect_right(prefixes, name) - 1]):
                return True
        return False


def index_rules(role: Role) -> RuleIndex:
    prefixes: dict[tuple[str, str], list[str]] = {}
    for rule in sorted(role.rules, key=attrgetter("prefix")):
        prefix = rule.prefix
        for verb in VERBS[: VERBS.index(rule.verb) + 1]:
            known = prefixes.setdefault((verb, rule.kind), [])
            if not known or not prefix.startswith(known[-1]):
                known.append(prefix)
    return RuleIndex(role, prefixes)


class Access:
    """The tables of roles, identities and credentials.

    Args:
        transaction_name: returns the name of the transaction with an id, or None without a record.
        gives_up: `Holders.gives_up`.

    Attributes:
        created: credential → Unix time of its creation in ms.
        lifetimes: the lifetime of each credential that has one.
    """

    def __init__(
        self,
        store: Store,
        sessions: Sessions,
        transaction_name: Callable[[int], str | None],
        gives_up: Callable[[Command, str], bool],
    ) -> None:
        self._store = store
        self._sessions = sessions
        self._transaction_name = transaction_name
        self._gives_up = gives_up
        self._indexes: dict[str, RuleIndex] = {}
        self.roles: Table[str, Role] = Table(
            store, "roles", str, Role, survives_restore=True, ordered=True
        )
        self.identities: Table[str, Identity] = Table(
            store, "identities", str, Identity, survives_restore=True, ordered=True
        )
        self.credentials: Table[str, Credential] = Table(
            store, "credentials", str, Credential, survives_restore=True
        )
        self.created: Table[str, int] = Table(
            store, "credentials-created", str, int, survives_restore=True
        )
        self.lifetimes: Table[str, Lifetime] = Table(
            store, "credential-lifetimes", str, Lifetime, survives_restore=True
        )

    # Reads.

    @property
    def begun(self) -> bool:
        """Whether access control is on."""
        return bool(self.credentials.rows)

    def is_valid(self, credential: str) -> bool:
        """Return whether a credential exists and has not expired, even if it is not deleted yet."""
        if self.credentials.rows.get(credential) is None:
            # Older builds accept a credential until the end of the entry that deletes it.
            return credential in self.credentials.rows and self._store.level < CREDENTIAL_LIFETIMES
        lifetime = self.lifetimes.rows.get(credential)
        return lifetime is None or lifetime.expires > self._store.clock

    def intended_end(self, credential: str) -> int | None:
        """Return the Unix time in ms at which a lifetime would end if cluster time never paused."""
        created, lifetime = self.created.get(credential), self.lifetimes.get(credential)
        return None if created is None or lifetime is None else created + lifetime.ttl

    def present(self, table: Table[str, _R]) -> Iterable[tuple[str, _R]]:
        """Return the rows of a table, without those that the current entry has deleted."""
        if self._store.level < CREDENTIAL_LIFETIMES:
            return table.rows.items()  # older builds roll back a command that meets such a row
        return (row for row in table.rows.items() if row[1] is not None)

    def allows(self, identity: str, need: Need) -> bool:
        """Return whether the identity has the permission."""
        if identity == OPERATOR:
            return True
        record = self.identities.rows.get(identity)
        for name in () if record is None else record.roles:
            role = self.roles.rows.get(name)
            if role is not None and self._index_of(name, role).covers(need):
                return True
        return type(need) is TransactionNeed and self._allows_by_prefix(identity, need)

    def _allows_by_prefix(self, identity: str, need: TransactionNeed) -> bool:
        """Return whether a rule with a prefix covers a transaction; see `transaction_access`."""
        if self._store.level < TRANSACTION_PREFIXES:
            return False
        name = self._transaction_name(need.target) if isinstance(need.target, int) else need.target
        if name is None:
            return bool(self._prefixes(identity, need))
        return self.allows(identity, Need(need.verb, need.kind, name))

    def _prefixes(self, identity: str, need: Need) -> list[str]:
        """Return the first few prefixes for which the identity has the need's verb and kind."""
        record, found = self.identities.rows.get(identity), set[str]()
        for name in () if record is None else record.roles:
            if (role := self.roles.rows.get(name)) is not None:
                prefixes = self._index_of(name, role).prefixes
                for kind in (need.kind, "*"):
                    found.update(prefixes.get((need.verb, kind), ())[:MAX_NAMED_PREFIXES])
        return sorted(found)[:MAX_NAMED_PREFIXES]

    def _index_of(self, name: str, role: Role) -> RuleIndex:
        found = self._indexes.get(name)
        if found is None or found.of is not role:  # also true after a rollback
            if len(self._indexes) >= AccessBounds.ROLES:
                self._indexes.clear()
            found = self._indexes[name] = index_rules(role)
        return found

    def rules_of(self, identity: str) -> list[Rule]:
        """Return the rules of all the identity's roles."""
        if identity == OPERATOR:
            return [ALL_RIGHTS]
        record = self.identities.get(identity)
        roles = () if record is None else record.roles
        return [
            rule
            for name in roles
            if (role := self.roles.get(name)) is not None
            for rule in role.rules
        ]

    def require(self, identity: str, need: Need) -> None:
        """Raise Forbidden unless the identity has the permission."""
        if not self.allows(identity, need):
            raise self._forbidden(identity, need)

    def _forbidden(self, identity: str, need: Need) -> Forbidden:
        fields = {"identity": identity, "verb": need.verb, "kind": need.kind, "name": need.name}
        if (
            type(need) is TransactionNeed
            and self._store.level >= TRANSACTION_PREFIXES
            and (prefixes := self._prefixes(identity, need))
        ):
            by_id = {"id": need.target} if isinstance(need.target, int) else {}
            return refuse(Forbidden, reason="prefix", **fields, **by_id, prefixes=prefixes)
        return refuse(Forbidden, reason="no-rule", **fields)

    def check(self, command: Command, identity: str, credential: str = "") -> None:
        """Check that the caller may send the command.

        Raises:
            Unauthenticated: the identity is missing or the credential is unknown.
            Forbidden: the identity lacks a permission.
        """
        if not self.credentials.rows or command.internal:
            return
        if not identity:
            if isinstance(command, KeepAlive):
                return  # merged keepalives: the receiving nodes have checked each caller
            raise refuse(Unauthenticated, reason="missing")
        if credential and not self.is_valid(credential):
            raise unknown_credential()
        for need in command.needs():
            if not self.allows(identity, need):
                if self._store.level >= HOLDERS_RELEASE and self._gives_up(command, identity):
                    break
                raise self._forbidden(identity, need)
        for session, verb in command.used_sessions():
            self._check_session(session, identity, verb)

    def _check_session(self, number: int, identity: str, verb: Verb) -> None:
        """Raise Forbidden for another identity's session, unless a rule covers all sessions.

        Any caller may use a session that was opened before access control was turned on.
        """
        session = self._sessions.live(number)
        if session is None or session.identity in ("", identity):
            return
        if not self.allows(identity, Need(verb, "sessions")):
            raise refuse(Forbidden, reason="not-yours", identity=identity, session=number)

    def redact(self, error: RaftcoordError, identity: str) -> RaftcoordError:
        """Remove locks that the identity may not read from the cycle of a deadlock error."""
        if not self.begun or not isinstance(error, Deadlock):
            return error
        cycle = error.fields["cycle"]
        known = [wait for wait in cycle if self.allows(identity, lock_need("read", wait["name"]))]
        return error if len(known) == len(cycle) else deadlock_error(known, len(cycle) - len(known))

    def page_of_roles(self, prefix: str, after: str | None, limit: int) -> list[RoleView]:
        """Return a page of roles, sorted by name."""
        found = _page(self.roles, prefix, after, limit)
        return [RoleView(name, record.rules) for name, record in found]

    def page_of_identities(self, prefix: str, after: str | None, limit: int) -> list[IdentityView]:
        """Return a page of identities, sorted by name."""
        found = _page(self.identities, prefix, after, limit)
        credentials: dict[str, list[str]] = {name: [] for name, _ in found}
        for credential, record in self.credentials.rows.items():  # one pass per page
            if record.identity in credentials:
                credentials[record.identity].append(credential)
        return [
            IdentityView(name, record.roles, tuple(sorted(credentials[name])))
            for name, record in found
        ]

    def credentials_of(self, identity: str) -> Iterator[str]:
        """Yield the public parts of the identity's credentials."""
        for name, record in self.present(self.credentials):
            if record.identity == identity:
                yield name


def _page(table: Table[str, Any], prefix: str, after: str | None, limit: int) -> list[Any]:
    found: list[Any] = []
    for name in table.with_prefix(prefix, after):
        if len(found) == limit:
            break
        found.append((name, table.rows[name]))
    return found
