"""/v1/access, /v1/identities and /v1/roles: management of access control."""

from typing import Any

from msgspec import Struct

from raftcoord.commands import bounds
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
from raftcoord.server.api import fields
from raftcoord.server.api.auth import Credential, new_credential
from raftcoord.server.api.conditions import Condition
from raftcoord.server.api.problems import problem
from raftcoord.server.api.request import Body, Request
from raftcoord.server.api.response import NO_STORE, Response
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    IDEMPOTENCY_KEY,
    LIST_PARAMS,
    READ_PARAMS,
    AppContext,
    list_by_name,
    read,
    submit,
    to_response,
)
from raftcoord.server.routes.sessions import EMPTY_BODY
from raftcoord.server.schemas import cluster as schemas


class _Begin(Struct, forbid_unknown_fields=True, gc=False):
    identity: str


class _Role(Struct, forbid_unknown_fields=True, gc=False):
    rules: tuple[Rule, ...]


class _Identity(Struct, forbid_unknown_fields=True, gc=False):
    roles: tuple[str, ...]


_BEGIN = Body(_Begin, {"identity": fields.NAME_ALLOWED})
_ROLE = Body(_Role, {"rules": "a list of {verb, kind, prefix?}, at most 256"})
_IDENTITY = Body(_Identity, {"roles": "a list of at most 64 existing roles"})


async def begin(context: AppContext, request: Request) -> Response:
    """Enable access control and create the first administrator."""
    name = fields.name("identity", (await _unkeyed_body(request, _BEGIN)).identity)
    credential = new_credential()
    return await _issue(
        context, request, name, credential, BeginAccess(name, credential.public, credential.digest)
    )


async def get_access(context: AppContext, request: Request) -> Response:
    """Get the caller's identity and permissions."""
    access, identity = context.machine.access, request.caller.identity

    def query() -> schemas.Access:
        # Without access control, every caller has the operator's permissions.
        rules = access.rules_of(identity if access.begun else OPERATOR)
        return {"begun": access.begun, "identity": identity or None, "rules": rules}

    result = await read(context, request.query(*READ_PARAMS), query)
    return Response(result.value, result.revision, headers=NO_STORE + result.headers)


async def add_credential(context: AppContext, request: Request) -> Response:
    """Create a credential for an identity."""
    await _unkeyed_body(request, EMPTY_BODY)
    name, credential = fields.name("name", request.names[0]), new_credential()
    return await _issue(
        context,
        request,
        name,
        credential,
        PutCredential(name, credential.public, credential.digest),
    )


async def _unkeyed_body(request: Request, body: Body[Any]) -> Any:
    request.query()
    if IDEMPOTENCY_KEY in request.http.headers:
        # The response would be stored under the key, and credentials are never stored.
        raise Malformed(
            f"{IDEMPOTENCY_KEY} is not supported by this route",
            field=IDEMPOTENCY_KEY,
            allowed="no such header",
        )
    return await request.body(body)


async def _issue(
    context: AppContext,
    request: Request,
    name: str,
    credential: Credential,
    command: BeginAccess | PutCredential,
) -> Response:
    """Submit a new credential and return the only response that ever shows it."""
    result = await submit(context, request, command)
    if isinstance(result.reply, RaftcoordError):
        return problem(result.reply, result.revision, headers=NO_STORE)
    payload: schemas.CredentialGiven = {"identity": name, "credential": credential.text}
    return Response(payload, result.revision, headers=NO_STORE)


async def delete_credential(context: AppContext, request: Request) -> Response:
    """Revoke a credential."""
    public = _name(request).partition(".")[0]  # never echo the secret part
    return await _change(context, request, DeleteCredential(public))


async def put_identity(context: AppContext, request: Request) -> Response:
    """Create an identity or replace its roles."""
    name, exists = _name(request), _exists(request)
    roles = (await request.body(_IDENTITY)).roles
    roles = tuple(dict.fromkeys(roles))
    # One entry too many is enough for the state machine to reject the command.
    roles = tuple([fields.name("roles", role) for role in roles[: bounds.ROLES_OF_ONE + 1]])
    return await _change(context, request, PutIdentity(name, roles, exists))


async def delete_identity(context: AppContext, request: Request) -> Response:
    """Delete an identity."""
    return await _change(context, request, DeleteIdentity(_name(request)))


async def put_role(context: AppContext, request: Request) -> Response:
    """Create a role or replace its rules."""
    name, exists = _name(request), _exists(request)
    rules = (await request.body(_ROLE)).rules[: bounds.RULES + 1]  # see `put_identity`
    for rule in rules:
        if rule.prefix:
            fields.text("rules.prefix", rule.prefix)
    return await _change(context, request, PutRole(name, rules, exists))


async def delete_role(context: AppContext, request: Request) -> Response:
    """Delete a role."""
    return await _change(context, request, DeleteRole(_name(request)))


def _name(request: Request) -> str:
    request.query()
    return fields.name("name", request.names[0])


def _exists(request: Request) -> bool | None:
    """Return `Condition.exists`. Identities and roles have no versions, so only `*` can match."""
    condition = Condition.of(request.http)
    if not condition.versions or condition.versions[0] is not None:
        text = "identities and roles have no entity tags"
        raise PreconditionFailed(text, name=request.names[0])
    return condition.exists


async def _change(context: AppContext, request: Request, command: Any) -> Response:
    return to_response(await submit(context, request, command), _changed)


def _changed(reply: AccessChanged) -> schemas.AccessChanged:
    return {"name": reply.name}


async def list_identities(context: AppContext, request: Request) -> Response:
    """List identities."""

    def rows(*args: Any) -> list[IdentityView]:
        return context.machine.access.page_of_identities(*args)

    return await list_by_name(context, request, "identities", rows, _identity)


async def list_roles(context: AppContext, request: Request) -> Response:
    """List roles."""

    def rows(*args: Any) -> list[RoleView]:
        return context.machine.access.page_of_roles(*args)

    return await list_by_name(context, request, "roles", rows, _role)


def _identity(context: AppContext, found: IdentityView) -> schemas.Identity:
    roles, credentials = list(found.roles), list(found.credentials)
    return {"name": found.name, "roles": roles, "credentials": credentials}


def _role(context: AppContext, found: RoleView) -> schemas.Role:
    return {"name": found.name, "rules": list(found.rules)}


_ONE_IDENTITY, _ONE_ROLE = "/v1/identities/{name}", "/v1/roles/{name}"

ROUTES = (
    Route("GET", "/v1/access", get_access, schemas.Access, query=READ_PARAMS),
    Route("POST", "/v1/access:begin", begin, schemas.CredentialGiven, _BEGIN),
    Route("GET", "/v1/identities", list_identities, schemas.Identities, query=LIST_PARAMS),
    Route("PUT", _ONE_IDENTITY, put_identity, schemas.AccessChanged, _IDENTITY, conditional=True),
    Route("DELETE", _ONE_IDENTITY, delete_identity, schemas.AccessChanged),
    Route(
        "POST",
        "/v1/identities/{name}/credentials",
        add_credential,
        schemas.CredentialGiven,
        EMPTY_BODY,
    ),
    Route("DELETE", "/v1/credentials/{id}", delete_credential, schemas.AccessChanged),
    Route("GET", "/v1/roles", list_roles, schemas.Roles, query=LIST_PARAMS),
    Route("PUT", _ONE_ROLE, put_role, schemas.AccessChanged, _ROLE, conditional=True),
    Route("DELETE", _ONE_ROLE, delete_role, schemas.AccessChanged),
)
