"""Who may do what: roles, identities, and the credentials that stand for them.

The rules:

- Before the first credential is there, everybody may do everything.
- Then a command is refused where no rule of its identity's roles allows it. That is looked at when
  the command is applied, so a right ends with the entry that takes it.
- A session is used by the identity that opened it; others end it if they are admins of sessions.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from msgspec import Struct

from raftcoord.commands import BeginTransaction, Command, bounds
from raftcoord.commands.access import OPERATOR, VERBS, Rule, Verb
from raftcoord.commands.refusals import refuse
from raftcoord.commands.sessions import CloseSession, KeepAlive
from raftcoord.errors import Deadlock, Forbidden, RaftcoordError, Unauthenticated
from raftcoord.machine.access.rights import OF_NODES, Need, needed, of_lock
from raftcoord.machine.locks.deadlocks import circle_of
from raftcoord.machine.sessions import Sessions
from raftcoord.machine.store.tables import Record, Table

EVERYTHING = Need("admin", "*")
_ALL = Rule("admin", "*")


class Role(Record, frozen=True):
    """What a role may do."""

    rules: tuple[Rule, ...]


class Identity(Record, frozen=True):
    """Which roles an identity has."""

    roles: tuple[str, ...]


class Credential(Record, frozen=True):
    """Whom a credential stands for; digest: SHA-256 of all of it."""

    identity: str
    digest: bytes


class IdentityView(Struct, frozen=True, gc=False):
    """An identity as operators see it; credentials: the public parts."""

    name: str
    roles: tuple[str, ...]
    credentials: tuple[str, ...]


class RoleView(Struct, frozen=True, gc=False):
    """A role as operators see it."""

    name: str
    rules: tuple[Rule, ...]


class Reach(NamedTuple):
    """What a role covers, found by the beginnings of a name: it may have hundreds of rules, and an
    entry ask about 64 names.

    Args:
        of: the role. ranks: (kind, prefix) → the highest verb. lengths: of the prefixes, ascending.
    """

    of: Role
    ranks: dict[tuple[str, str], int]
    lengths: tuple[int, ...]

    def covers(self, need: Need) -> bool:
        """Whether one of its rules does."""
        verb, kind, name = need
        wanted = VERBS.index(verb)
        for length in self.lengths:
            if length > len(name):
                return False
            prefix = name[:length]
            for one in (kind, "*"):
                if self.ranks.get((one, prefix), -1) >= wanted:
                    return True
        return False


def reach_of(role: Role) -> Reach:
    """The same rules."""
    ranks: dict[tuple[str, str], int] = {}
    for rule in role.rules:
        key = rule.kind, rule.prefix
        ranks[key] = max(ranks.get(key, -1), VERBS.index(rule.verb))
    return Reach(role, ranks, tuple(sorted({len(prefix) for _, prefix in ranks})))


class Access:
    """The tables of roles, identities and credentials."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._reaches: dict[str, Reach] = {}
        self.roles: Table[str, Role] = Table("roles", str, Role, ordered=True)
        self.identities: Table[str, Identity] = Table("identities", str, Identity, ordered=True)
        self.credentials: Table[str, Credential] = Table("credentials", str, Credential)

    # Reads.

    @property
    def begun(self) -> bool:
        """Whether anybody is asked."""
        return bool(self.credentials.rows)

    def allows(self, identity: str, need: Need) -> bool:
        """Whether a rule of the identity's roles covers it."""
        if identity == OPERATOR:
            return True
        record = self.identities.get(identity)
        return record is not None and any(
            self._reach(name, role).covers(need)
            for name in record.roles
            if (role := self.roles.get(name)) is not None
        )

    def _reach(self, name: str, role: Role) -> Reach:
        found = self._reaches.get(name)
        if found is None or found.of is not role:  # also where a change was undone
            if len(self._reaches) >= bounds.ROLES:
                self._reaches.clear()
            found = self._reaches[name] = reach_of(role)
        return found

    def rules_of(self, identity: str) -> list[Rule]:
        """What the identity's roles allow."""
        if identity == OPERATOR:
            return [_ALL]
        record = self.identities.get(identity)
        roles = () if record is None else record.roles
        return [
            rule
            for name in roles
            if (role := self.roles.get(name)) is not None
            for rule in role.rules
        ]

    def require(self, identity: str, need: Need) -> None:
        """Raise Forbidden where it is not allowed."""
        if not self.allows(identity, need):
            raise refuse(Forbidden, reason="no-rule", identity=identity, **need._asdict())

    def check(self, command: Command, identity: str, credential: str = "") -> None:
        """Raise where this identity may not send the command, or by this credential nothing.

        Raises:
            Unauthenticated: it is nobody's, and somebody's is needed. Forbidden.
        """
        if not self.begun or isinstance(command, OF_NODES):
            return
        if isinstance(command, KeepAlive) and not identity:
            return  # one entry for many, each of whom a door has asked
        if not identity:
            raise refuse(Unauthenticated, reason="missing")
        if credential and credential not in self.credentials.rows:
            raise refuse(Unauthenticated, reason="unknown")
        for need in needed(command):
            self.require(identity, need)
        for session in _sessions_of(command):
            self._check_session(session, identity, "admin")
        if isinstance(command, BeginTransaction):
            for guard in command.guards:  # whether it holds is told
                if guard.session is not None:
                    self._check_session(guard.session, identity, "read")

    def _check_session(self, number: int, identity: str, verb: Verb) -> None:
        """Raise Forbidden where the session is another's, and nothing allows that on all of them.
        One from before is everybody's."""
        session = self._sessions.live(number)
        if session is None or session.identity in ("", identity):
            return
        if not self.allows(identity, Need(verb, "sessions")):
            raise refuse(Forbidden, reason="not-yours", identity=identity, session=number)

    def told(self, error: RaftcoordError, identity: str) -> RaftcoordError:
        """The error, without what this identity may not read: a circle of waits can go through
        anybody's locks."""
        if not self.begun or not isinstance(error, Deadlock):
            return error
        cycle = error.fields["cycle"]
        known = [wait for wait in cycle if self.allows(identity, of_lock("read", wait["name"]))]
        return error if len(known) == len(cycle) else circle_of(known, len(cycle) - len(known))

    def page_of_roles(self, prefix: str, after: str | None, limit: int) -> list[RoleView]:
        """Roles by name."""
        found = _page(self.roles, prefix, after, limit)
        return [RoleView(name, record.rules) for name, record in found]

    def page_of_identities(self, prefix: str, after: str | None, limit: int) -> list[IdentityView]:
        """Identities by name."""
        found = _page(self.identities, prefix, after, limit)
        credentials: dict[str, list[str]] = {name: [] for name, _ in found}
        for credential, record in self.credentials.rows.items():  # once for all of them
            if record.identity in credentials:
                credentials[record.identity].append(credential)
        return [
            IdentityView(name, record.roles, tuple(sorted(credentials[name])))
            for name, record in found
        ]

    def credentials_of(self, identity: str) -> Iterator[str]:
        """The public parts of its credentials."""
        for name, record in self.credentials.rows.items():
            if record.identity == identity:
                yield name


def _sessions_of(command: Command) -> tuple[Any, ...]:
    """The sessions that a command is about, or by which its caller wants to hold something."""
    if isinstance(command, KeepAlive):
        return command.ids
    if isinstance(command, CloseSession):
        return (command.id,)
    session = getattr(command, "session", None)
    return () if session is None else (session,)


def covers(rule: Rule, need: Need) -> bool:
    """Whether the rule allows it."""
    return (
        rule.kind in ("*", need.kind)
        and VERBS.index(rule.verb) >= VERBS.index(need.verb)
        and need.name.startswith(rule.prefix)
    )


def _page(table: Table[str, Any], prefix: str, after: str | None, limit: int) -> list[Any]:
    found: list[Any] = []
    for name in table.named(prefix, after):
        if len(found) == limit:
            break
        found.append((name, table.rows[name]))
    return found
