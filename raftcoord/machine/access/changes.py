"""Handlers for the commands that change roles, identities and credentials.

A change that would remove the last admin is rejected. An admin that has only certificates does not
count, because the state machine cannot know whether they still work.
"""

from collections.abc import Callable
from functools import cache
from typing import Any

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
from raftcoord.machine.access.access import ALL_RIGHTS, Access, Credential, Identity, Role
from raftcoord.machine.resource import Resource, handles
from raftcoord.machine.store.tables import Store, Table

ADMIN = "admin"
"""Role of the first identity."""


class AccessChanges(Resource):
    """Handlers of the access commands.

    Args:
        changed: called after a command that may change an identity's permissions. Deleting an
            unused role, and adding or deleting a credential, do not.
    """

    def __init__(self, store: Store, access: Access, changed: Callable[[], None]) -> None:
        self._store = store
        self._access = access
        self._changed = changed
        self.roles, self.identities = access.roles, access.identities
        self.credentials = access.credentials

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
        put(self.credentials, command.credential, Credential(command.identity, command.digest))
        self._changed()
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
        self._changed()
        return AccessChanged(command.name)

    @handles(DeleteRole)
    def delete_role(self, command: DeleteRole, envelope: Envelope) -> AccessChanged:
        """Delete an unused role."""
        if self.roles.get(command.name) is None:
            raise _unknown_role(command.name)
        for name, record in self.identities.rows.items():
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
        self._changed()
        return AccessChanged(command.name)

    @handles(DeleteIdentity)
    def delete_identity(self, command: DeleteIdentity, envelope: Envelope) -> AccessChanged:
        """Delete an identity with its credentials."""
        if self.identities.get(command.name) is None:
            raise _unknown_identity(command.name)
        self._require_remaining_admin(identities={command.name: Identity(())})
        for credential in list(self._access.credentials_of(command.name)):
            self._store.delete(self.credentials, credential)
        self._store.delete(self.identities, command.name)
        self._changed()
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
        record = Credential(command.identity, command.digest)
        self._store.put(self.credentials, command.credential, record)
        return AccessChanged(command.identity)

    @handles(DeleteCredential)
    def delete_credential(self, command: DeleteCredential, envelope: Envelope) -> AccessChanged:
        """Revoke a credential."""
        record = self.credentials.get(command.credential)
        if record is None:
            raise refuse(UnknownCredential, credential=command.credential)
        self._require_remaining_admin(without=command.credential)
        self._store.delete(self.credentials, command.credential)
        return AccessChanged(record.identity)

    # Helpers.

    def _require_remaining_admin(
        self,
        roles: dict[str, Role] | None = None,
        identities: dict[str, Identity] | None = None,
        without: str = "",
    ) -> None:
        """Reject a change that would leave no admin with a credential."""
        if not self._access.begun:
            return
        all_roles = {**self.roles.rows, **(roles or {})}
        all_identities = {**self.identities.rows, **(identities or {})}
        # Cached, because 80,000 credentials can each have the same 64 roles of 256 rules.
        is_admin_role = cache(lambda role: ALL_RIGHTS in all_roles[role].rules)
        is_admin = cache(lambda identity: any(map(is_admin_role, all_identities[identity].roles)))
        for name, credential in self.credentials.rows.items():
            if name != without and is_admin(credential.identity):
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
