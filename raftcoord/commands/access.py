"""Commands for access control.

A caller presents a credential, which authenticates an identity. An identity has roles, a role has
rules, and a request is rejected unless a rule allows it. Access control is off until the first
credential is created.
"""

from typing import ClassVar, Final, NamedTuple

import msgspec

from raftcoord.commands import refusals
from raftcoord.commands.base import Command, Reply, Verb
from raftcoord.errors import Unauthenticated
from raftcoord.shared.kinds import Kind


class AccessBounds:
    """Limits on roles and identities, in the units of `bounds`."""

    ROLES: Final = 1_000
    RULES: Final = 256
    """Rules per role."""
    IDENTITIES: Final = 10_000
    ROLES_OF_ONE: Final = 64
    """Roles per identity."""
    CREDENTIALS: Final = 8
    """Credentials per identity: one in use, its replacement, and a few forgotten ones."""
    CREDENTIAL_TTL_MIN: Final = 1_000
    CREDENTIAL_TTL: Final = 3_650 * 86_400_000


VERBS: Final = ("read", "write", "admin")
"""In ascending order: each verb includes the ones before it."""
OPERATOR: Final = "@operator"
"""Identity of a caller that knows the cluster secret. It has all permissions."""


class Caller(NamedTuple):
    """Sender of a command. Both fields are empty while access control is off."""

    identity: str = ""
    credential: str = ""


NOBODY: Final = Caller()


class Rule(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """Permission that a role grants.

    Args:
        verb: read, write or admin; each includes the previous ones.
        kind: kind of resource; "*" covers all kinds, and access control itself.
        prefix: prefix of the resource names; for transactions, of their keys or gids. Sessions and
            the cluster have no names, so only rules without a prefix apply to them.
    """

    verb: Verb
    kind: Kind
    prefix: str = ""


class BeginAccess(Command, frozen=True, tag="access.begin"):
    """Command to turn access control on and create the first admin.

    Args:
        identity: name of the admin.
        credential: as in `PutCredential`.
        digest: as in `PutCredential`.
        created: as in `PutCredential`. This credential has no lifetime.

    Errors: access-begun, malformed.
    """

    essential: ClassVar[bool] = True
    identity: str
    credential: str
    digest: bytes
    created: int | None = None


class PutRole(Command, frozen=True, tag="role.put"):
    """Command to create or update a role.

    Args:
        if_exists: True only updates, False only creates.

    Errors: last-admin, limit-reached, unknown-role, precondition-failed.
    """

    essential: ClassVar[bool] = True
    name: str
    rules: tuple[Rule, ...]
    if_exists: bool | None = None


class DeleteRole(Command, frozen=True, tag="role.delete"):
    """Command to delete an unused role.

    Errors: unknown-role, role-in-use.
    """

    essential: ClassVar[bool] = True
    name: str


class PutIdentity(Command, frozen=True, tag="identity.put"):
    """Command to create an identity or replace its roles.

    Args:
        if_exists: True only updates, False only creates.

    Errors: unknown-role, last-admin, limit-reached, malformed, unknown-identity,
    precondition-failed.
    """

    essential: ClassVar[bool] = True
    name: str
    roles: tuple[str, ...]
    if_exists: bool | None = None


class DeleteIdentity(Command, frozen=True, tag="identity.delete"):
    """Command to delete an identity and its credentials.

    Errors: unknown-identity, last-admin.
    """

    essential: ClassVar[bool] = True
    name: str


class PutCredential(Command, frozen=True, tag="credential.put"):
    """Command to add a credential to an identity.

    Args:
        credential: public part of the credential.
        digest: SHA-256 of the whole credential; the public part serves as salt.
        created: Unix time in ms at the node that received the request; only for display.
        ttl: milliseconds of cluster time after which the credential is deleted; None for never.

    Errors: unknown-identity, limit-reached.
    """

    essential: ClassVar[bool] = True
    identity: str
    credential: str
    digest: bytes
    created: int | None = None
    ttl: int | None = None


class DeleteCredential(Command, frozen=True, tag="credential.delete"):
    """Command to revoke a credential.

    Errors: unknown-credential, last-admin.
    """

    essential: ClassVar[bool] = True
    credential: str


class AccessChanged(Reply, frozen=True, tag="access.changed"):
    """Reply to an access command, with the name of the role or identity that it changed."""

    name: str


def unknown_credential() -> Unauthenticated:
    """Return the error for a caller whose credential is not valid, or no longer."""
    return refusals.refuse(Unauthenticated, reason="unknown")


def _forbidden(fields: refusals.Fields) -> str:
    if "identity" not in fields:
        return "permission is missing for another lock in this request"
    rule = "{verb} {kind} {name}".format_map(fields).rstrip()  # syntax of `access role --allow`
    return f"{fields['identity']} may not do this: none of its roles allows '{rule}'"


_SENTENCES: refusals.Sentences = {
    "access-begun": "this cluster already requires credentials",
    "access-open": (
        "this cluster does not require credentials yet; create the first admin with 'raftcoord"
        " access begin'"
    ),
    "forbidden": _forbidden,
    "forbidden:not-yours": "session {session} does not belong to {identity}",
    "last-admin": (
        "this change would leave no admin with a credential that never expires; create another"
        " one first"
    ),
    "limit-reached:credentials": (
        "{identity} has {limit} credentials, the maximum; delete one first"
    ),
    "limit-reached:entries": "the cluster has {limit} {field}, the maximum; delete one first",
    "limit-reached:roles-of-one": "an identity may have at most {limit} roles",
    "limit-reached:rules": "a role may have at most {limit} rules",
    "malformed:identity": "the name of an identity must not begin with @",
    "precondition-failed:identity": "identity {name} already exists",
    "precondition-failed:role": "role {name} already exists",
    "role-in-use": "role {role} is assigned to {identity}; remove it from that identity first",
    "unauthenticated": "this cluster requires a credential",
    "unauthenticated:unknown": "this credential is unknown, revoked or expired",
    "unknown-credential": "credential {credential} does not exist",
    "unknown-identity": "identity {identity} does not exist",
    "unknown-role": "role {role} does not exist",
}
refusals.explain(_SENTENCES)
