"""/v1/access, /v1/identities and /v1/roles: management of access control."""

from typing import Any

from msgspec import Struct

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
from raftcoord.errors import Malformed, PreconditionFailed, RaftcoordError
from raftcoord.machine.access.access import IdentityView, RoleView
from raftcoord.server.api import fields, schemas
from raftcoord.server.api.auth import Credential, new_credential
from raftcoord.server.api.conditions import Condition
from raftcoord.server.api.problems import problem
from raftcoord.server.api.request import Body, Request
from raftcoord.server.api.response import NO_STORE, Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    KEY,
    PAGES,
    READ,
    AppContext,
    list_by_name,
    read,
    settled,
    submit,
)
from raftcoord.server.routes.sessions import NOTHING


class _Begin(Struct, forbid_unknown_fields=True, gc=False):
    identity: str


class _Role(Struct, forbid_unknown_fields=True, gc=False):
    rules: tuple[Rule, ...]


class _Identity(Struct, forbid_unknown_fields=True, gc=False):
    roles: tuple[str, ...]


_BEGIN = Body(_Begin, {"identity": fields.NAME_ALLOWED})
_ROLE = Body(_Role, {"rules": "a list of {verb, kind, prefix?}, at most 256"})
_IDENTITY = Body(_Identity, {"roles": "a list of roles that there are, at most 64"})


async def begin(front: AppContext, call: Request) -> Response:
    """Enable access control and create the first administrator."""
    name = fields.name("identity", (await _plain(call, _BEGIN)).identity)
    made = new_credential()
    return await _given(front, call, name, made, BeginAccess(name, made.public, made.digest))


async def get_access(front: AppContext, call: Request) -> Response:
    """Get the caller's identity and permissions."""
    access, identity = front.machine.access, call.caller.identity

    def query() -> schemas.Access:
        # Without access control, every caller has the operator's permissions.
        rules = access.rules_of(identity if access.begun else OPERATOR)
        return {"begun": access.begun, "identity": identity or None, "rules": rules}

    found = await read(front, call.query(*READ), query)
    return Response(found.value, found.revision, headers=NO_STORE + found.headers)


async def add_credential(front: AppContext, call: Request) -> Response:
    """Create a credential for an identity."""
    await _plain(call, NOTHING)
    name, made = fields.name("name", call.names[0]), new_credential()
    return await _given(front, call, name, made, PutCredential(name, made.public, made.digest))


async def _plain(call: Request, body: Body[Any]) -> Any:
    call.query()
    if KEY in call.request.headers:
        # The response would be stored under the key, and credentials are never stored.
        raise Malformed(f"{KEY} is not heeded by this route", field=KEY, allowed="no such header")
    return await call.body(body)


async def _given(
    front: AppContext,
    call: Request,
    name: str,
    made: Credential,
    command: BeginAccess | PutCredential,
) -> Response:
    """Submit a new credential and return the only response that ever shows it."""
    ended = await submit(front, call, command)
    if isinstance(ended.reply, RaftcoordError):
        return problem(ended.reply, ended.revision, headers=NO_STORE)
    answer: schemas.CredentialGiven = {"identity": name, "credential": made.text}
    return Response(answer, ended.revision, headers=NO_STORE)


async def delete_credential(front: AppContext, call: Request) -> Response:
    """Revoke a credential."""
    public = _name(call).partition(".")[0]  # never echo the secret part
    return await _change(front, call, DeleteCredential(public))


async def put_identity(front: AppContext, call: Request) -> Response:
    """Create an identity or replace its roles."""
    name, exists = _name(call), _exists(call)
    roles = (await call.body(_IDENTITY)).roles
    roles = tuple(dict.fromkeys(fields.name("roles", role) for role in roles))
    return await _change(front, call, PutIdentity(name, roles, exists))


async def delete_identity(front: AppContext, call: Request) -> Response:
    """Delete an identity."""
    return await _change(front, call, DeleteIdentity(_name(call)))


async def put_role(front: AppContext, call: Request) -> Response:
    """Create a role or replace its rules."""
    name, exists = _name(call), _exists(call)
    rules = (await call.body(_ROLE)).rules
    for rule in rules:
        if rule.prefix:
            fields.text("rules.prefix", rule.prefix)
    return await _change(front, call, PutRole(name, rules, exists))


async def delete_role(front: AppContext, call: Request) -> Response:
    """Delete a role."""
    return await _change(front, call, DeleteRole(_name(call)))


def _name(call: Request) -> str:
    call.query()
    return fields.name("name", call.names[0])


def _exists(call: Request) -> bool | None:
    """Return `Condition.exists`. Identities and roles have no versions, so only `*` can match."""
    condition = Condition.of(call.request)
    if not condition.versions or condition.versions[0] is not None:
        text = "identities and roles have no entity tags"
        raise PreconditionFailed(text, name=call.names[0])
    return condition.exists


async def _change(front: AppContext, call: Request, command: Any) -> Response:
    return settled(await submit(front, call, command), _changed)


def _changed(reply: AccessChanged) -> schemas.AccessChanged:
    return {"name": reply.name}


async def list_identities(front: AppContext, call: Request) -> Response:
    """List identities."""

    def rows(*asked: Any) -> list[IdentityView]:
        return front.machine.access.page_of_identities(*asked)

    return await list_by_name(front, call, "identities", rows, _identity)


async def list_roles(front: AppContext, call: Request) -> Response:
    """List roles."""

    def rows(*asked: Any) -> list[RoleView]:
        return front.machine.access.page_of_roles(*asked)

    return await list_by_name(front, call, "roles", rows, _role)


def _identity(front: AppContext, found: IdentityView) -> schemas.Identity:
    roles, credentials = list(found.roles), list(found.credentials)
    return {"name": found.name, "roles": roles, "credentials": credentials}


def _role(front: AppContext, found: RoleView) -> schemas.Role:
    return {"name": found.name, "rules": list(found.rules)}


_ONE_IDENTITY, _ONE_ROLE = "/v1/identities/{name}", "/v1/roles/{name}"

ROUTES = (
    Route("GET", "/v1/access", get_access, schemas.Access, query=READ),
    Route("POST", "/v1/access:begin", begin, schemas.CredentialGiven, _BEGIN),
    Route("GET", "/v1/identities", list_identities, schemas.Identities, query=PAGES),
    Route("PUT", _ONE_IDENTITY, put_identity, schemas.AccessChanged, _IDENTITY, conditional=True),
    Route("DELETE", _ONE_IDENTITY, delete_identity, schemas.AccessChanged),
    Route(
        "POST",
        "/v1/identities/{name}/credentials",
        add_credential,
        schemas.CredentialGiven,
        NOTHING,
    ),
    Route("DELETE", "/v1/credentials/{id}", delete_credential, schemas.AccessChanged),
    Route("GET", "/v1/roles", list_roles, schemas.Roles, query=PAGES),
    Route("PUT", _ONE_ROLE, put_role, schemas.AccessChanged, _ROLE, conditional=True),
    Route("DELETE", _ONE_ROLE, delete_role, schemas.AccessChanged),
)
