"""Handlers for the commands that change roles, identities and credentials.

A change that would remove the last admin is rejected. An admin that has only certificates does not
count, because the state machine cannot know whether they still work. Neither does a credential
with a lifetime, so an expiry can neither lock the operators out nor turn access control off.

A credential is deleted by cluster time, so no wrong wall clock can destroy it. Nodes may reject it
earlier; see `server.credential_expiry`.
"""

from functools import cache
from typing import Any, Final

from raftcoord.commands import AccessBounds, Envelope
from raftcoord.commands.access import (
    OPERATOR,
    AccessChanged,
    BeginAccess,
    DeleteCredential,
    DeleteIdentity,
    DeleteRole,
    PutCredential,
    PutIdentity,
    PutRole,
    Rule,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import (
    AccessBegun,
    AccessOpen,
    LastAdmin,
    LimitReached,
    Malformed,
    PreconditionFailed,
    RoleInUse,
    UnknownCredential,
    UnknownIdentity,
    UnknownRole,
)
from raftcoord.machine.access.access import ALL_RIGHTS, Access, Credential, Identity, Lifetime, Role
from raftcoord.machine.access.revocation import Revocation
from raftcoord.machine.resource import Resource, handles
from raftcoord.machine.store.deadlines import Deadlines
from raftcoord.machine.store.tables import Store, Table

ADMIN = "admin"
"""Role of the first identity."""
TICK: Final = 60_000
"""Most milliseconds between two entries while a credential has a lifetime. A restart of all nodes
forgets the time since the last entry, so lifetimes would never end in an idle cluster."""
_TICK: Final = ("credential-tick", 0)


class AccessChanges(Resource):
    """Handlers of the access commands, and expiry of credentials."""

    def __init__(
        self, store: Store, deadlines: Deadlines, access: Access, revocation: Revocation
    ) -> None:
        self._store = store
        self._deadlines = deadlines
        self._access = access
        self._revocation = revocation
        self.roles, self.identities = access.roles, access.identities
        self.credentials = access.credentials
        deadlines.on("credential", self.end_credential, survives_restore=True)
        deadlines.on(_TICK[0], self.tick, survives_restore=True)

    @handles(BeginAccess)
    def begin(self, command: BeginAccess, envelope: Envelope) -> AccessChanged:
        """Turn access control on."""
        if self._access.begun:
            raise refuse(AccessBegun)
        _check_name(command.identity)
        put, known = self._store.put, self.identities.get(command.identity)
        others = () if known is None else tuple(role for role in known.roles if role != ADMIN)
        put(self.roles, ADMIN, Role((Rule("admin", "*"),)))
        put(self.identities, command.identity, Identity((ADMIN, *others)))
        self._add_credential(command)
        self._revocation.start_scan()
        return AccessChanged(command.identity)

    @handles(PutRole)
    def put_role(self, command: PutRole, envelope: Envelope) -> AccessChanged:
        """Create or update a role."""
        exists = self.roles.get(command.name) is not None
        if command.if_exists is True and not exists:
            raise _unknown_role(command.name)
        _check_absent("role", command, exists=exists)
        _check_capacity(self.roles, command.name, AccessBounds.ROLES, "roles")
        if len(command.rules) > AccessBounds.RULES:
            raise refuse(LimitReached, field="rules", limit=AccessBounds.RULES, reason="rules")
        self._require_remaining_admin(roles={command.name: Role(command.rules)})
        self._store.put(self.roles, command.name, Role(command.rules))
        self._revocation.start_scan()
        return AccessChanged(command.name)

    @handles(DeleteRole)
    def delete_role(self, command: DeleteRole, envelope: Envelope) -> AccessChanged:
        """Delete an unused role."""
        if self.roles.get(command.name) is None:
            raise _unknown_role(command.name)
        for name, record in self._access.present(self.identities):
            if command.name in record.roles:
                raise refuse(RoleInUse, role=command.name, identity=name)
        self._store.delete(self.roles, command.name)
        return AccessChanged(command.name)

    @handles(PutIdentity)
    def put_identity(self, command: PutIdentity, envelope: Envelope) -> AccessChanged:
        """Create an identity or replace its roles."""
        _check_name(command.name)
        exists = self.identities.get(command.name) is not None
        if command.if_exists is True and not exists:
            raise _unknown_identity(command.name)
        _check_absent("identity", command, exists=exists)
        _check_capacity(self.identities, command.name, AccessBounds.IDENTITIES, "identities")
        if len(command.roles) > AccessBounds.ROLES_OF_ONE:
            limit = AccessBounds.ROLES_OF_ONE
            raise refuse(LimitReached, field="roles", limit=limit, reason="roles-of-one")
        for role in command.roles:
            if self.roles.get(role) is None:
                raise _unknown_role(role)
        self._require_remaining_admin(identities={command.name: Identity(command.roles)})
        self._store.put(self.identities, command.name, Identity(command.roles))
        self._revocation.start_scan()
        return AccessChanged(command.name)

    @handles(DeleteIdentity)
    def delete_identity(self, command: DeleteIdentity, envelope: Envelope) -> AccessChanged:
        """Delete an identity with its credentials."""
        if self.identities.get(command.name) is None:
            raise _unknown_identity(command.name)
        self._require_remaining_admin(identities={command.name: Identity(())})
        for credential in list(self._access.credentials_of(command.name)):
            self.end_credential(credential)
        self._store.delete(self.identities, command.name)
        self._revocation.start_scan()
        return AccessChanged(command.name)

    @handles(PutCredential)
    def put_credential(self, command: PutCredential, envelope: Envelope) -> AccessChanged:
        """Add a credential to an identity."""
        if not self._access.begun:
            raise refuse(AccessOpen)
        if self.identities.get(command.identity) is None:
            raise _unknown_identity(command.identity)
        if len(list(self._access.credentials_of(command.identity))) >= AccessBounds.CREDENTIALS:
            raise refuse(
                LimitReached,
                field="credentials",
                limit=AccessBounds.CREDENTIALS,
                reason="credentials",
                identity=command.identity,
            )
        self._add_credential(command)
        if command.ttl is not None:
            lifetime = Lifetime(command.ttl, self._store.time + command.ttl)
            self._store.put(self._access.lifetimes, command.credential, lifetime)
            self._deadlines.arm(("credential", command.credential), lifetime.expires)
            self._deadlines.arm_by(_TICK, self._store.time + TICK)
        return AccessChanged(command.identity)

    @handles(DeleteCredential)
    def delete_credential(self, command: DeleteCredential, envelope: Envelope) -> AccessChanged:
        """Revoke a credential."""
        record = self.credentials.get(command.credential)
        if record is None:
            raise refuse(UnknownCredential, credential=command.credential)
        self._require_remaining_admin(without=command.credential)
        self.end_credential(command.credential)
        return AccessChanged(record.identity)

    # Expiry.

    def end_credential(self, credential: str) -> None:
        """Delete a credential, and end its lock waits."""
        self._store.delete(self.credentials, credential)
        if self._access.created.get(credential) is not None:
            self._store.delete(self._access.created, credential)
        if self._access.lifetimes.get(credential) is not None:
            self._store.delete(self._access.lifetimes, credential)
            self._deadlines.disarm(("credential", credential))
            if not any(self._access.present(self._access.lifetimes)):
                self._deadlines.disarm(_TICK)
        self._revocation.scan_soon()

    def tick(self, _: int) -> None:
        """Request the next entry; see `TICK`."""
        self._deadlines.arm(_TICK, self._store.time + TICK)

    # Helpers.

    def _add_credential(self, command: BeginAccess | PutCredential) -> None:
        record = Credential(command.identity, command.digest)
        self._store.put(self.credentials, command.credential, record)
        if command.created is not None:
            self._store.put(self._access.created, command.credential, command.created)

    def _require_remaining_admin(
        self,
        roles: dict[str, Role] | None = None,
        identities: dict[str, Identity] | None = None,
        without: str = "",
    ) -> None:
        """Reject a change that would leave no admin with a credential that never expires."""
        if not self._access.begun:
            return
        all_roles = {**self.roles.rows, **(roles or {})}
        all_identities = {**self.identities.rows, **(identities or {})}
        # Cached, because 80,000 credentials can each have the same 64 roles of 256 rules.
        is_admin_role = cache(lambda role: ALL_RIGHTS in all_roles[role].rules)
        is_admin = cache(lambda identity: any(map(is_admin_role, all_identities[identity].roles)))
        for name, credential in self._access.present(self.credentials):
            is_lasting = name != without and self._access.lifetimes.get(name) is None
            if is_lasting and is_admin(credential.identity):
                return
        raise refuse(LastAdmin)


def _check_name(identity: str) -> None:
    if identity.startswith(OPERATOR[0]):
        raise refuse(Malformed, field="identity", allowed="^[^@]", reason="identity")


def _check_capacity(table: Table[str, Any], name: str, most: int, field: str) -> None:
    if len(table) >= most and table.get(name) is None:
        raise refuse(LimitReached, field=field, limit=most, reason="entries")


def _check_absent(kind: str, command: PutRole | PutIdentity, *, exists: bool) -> None:
    if command.if_exists is False and exists:
        raise refuse(PreconditionFailed, name=command.name, reason=kind)


def _unknown_role(name: str) -> UnknownRole:
    return refuse(UnknownRole, role=name)


def _unknown_identity(name: str) -> UnknownIdentity:
    return refuse(UnknownIdentity, identity=name)
