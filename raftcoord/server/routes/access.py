"""/v1/access, /v1/identities and /v1/roles: management of access control."""

from datetime import UTC, datetime
from functools import partial
from typing import Annotated, Any

from msgspec.structs import replace

from raftcoord.commands import AccessBounds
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
from raftcoord.errors import PreconditionFailed, RaftcoordError
from raftcoord.machine.access.access import IdentityView, RoleView
from raftcoord.server.context import AppContext, ListQuery, ReadQuery, list_by_name, read
from raftcoord.server.handling.auth import Credential, new_credential
from raftcoord.server.handling.conditions import Condition, unsupported
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import NO_STORE, Response
from raftcoord.server.handling.route import FULL_ADMIN, Route
from raftcoord.server.handling.submit import IDEMPOTENCY_KEY, submit
from raftcoord.server.operations.health.access import credential_seconds_left
from raftcoord.server.routes import declare
from raftcoord.server.schemas import cluster as schemas
from raftcoord.validation import fields
from raftcoord.validation.bodies import Body, Fields
from raftcoord.validation.fields import Allowed, Milliseconds


class _Begin(Fields):
    """The start of access control.

    Attributes:
        identity: the name of the first administrator, who gets all permissions.
    """

    identity: fields.Name


class _Role(Fields):
    """A role.

    Attributes:
        rules: the role's permissions, which replace its present ones.
    """

    rules: Annotated[tuple[Rule, ...], Allowed("a list of {verb, kind, prefix?}, at most 256")]


class _Identity(Fields):
    """An identity.

    Attributes:
        roles: the names of the identity's roles. They replace its present roles.
    """

    roles: Annotated[tuple[str, ...], Allowed("a list of at most 64 existing roles")]


class _Credential(Fields):
    """A new credential.

    Attributes:
        ttl: its lifetime in seconds. Without one, it lasts until it is revoked.
    """

    ttl: Annotated[
        Milliseconds | None,
        fields.seconds(AccessBounds.CREDENTIAL_TTL_MIN, AccessBounds.CREDENTIAL_TTL),
    ] = None


_BEGIN, _CREDENTIAL = Body(_Begin), Body(_Credential)


async def begin(context: AppContext, request: Request) -> Response:
    """Enable access control and create the first administrator."""
    name = (await _unkeyed_body(request, _BEGIN)).identity
    credential = new_credential()
    return await _issue(
        context, request, name, credential, BeginAccess(name, credential.public, credential.digest)
    )


async def get_access(context: AppContext, request: Request, params: ReadQuery) -> Response:
    """Get the caller's identity and permissions."""
    access, identity = context.machine.access, request.caller.identity

    def query() -> schemas.Access:
        # Without access control, every caller has the operator's permissions.
        rules = access.rules_of(identity if access.begun else OPERATOR)
        public = request.caller.credential
        return {
            "begun": access.begun,
            "identity": identity or None,
            "rules": rules,
            "credential": _times(context, public) if public else None,
        }

    result = await read(context, params, query)
    return Response(result.value, result.revision, headers=NO_STORE + result.headers)


async def add_credential(context: AppContext, request: Request) -> Response:
    """Create a credential for an identity."""
    ttl = (await _unkeyed_body(request, _CREDENTIAL)).ttl
    name, credential = fields.name("name", request.names[0]), new_credential()
    return await _issue(
        context,
        request,
        name,
        credential,
        PutCredential(name, credential.public, credential.digest, ttl=ttl),
    )


async def _unkeyed_body(request: Request, body: Body[Any]) -> Any:
    request.query()
    if IDEMPOTENCY_KEY in request.headers:
        # The response would be stored under the key, and credentials are never stored.
        raise unsupported(IDEMPOTENCY_KEY)
    return await request.body(body)


async def _issue(
    context: AppContext,
    request: Request,
    name: str,
    credential: Credential,
    command: BeginAccess | PutCredential,
) -> Response:
    """Submit a new credential and return the only response that ever shows it."""
    dated = replace(command, created=round(context.gateway.unix_time() * 1000))
    result = await submit(context, request, dated)
    if isinstance(result.reply, RaftcoordError):
        return problem(result.reply, result.revision, headers=NO_STORE)
    payload: schemas.CredentialGiven = {"identity": name, "credential": credential.text}
    return Response(payload, result.revision, headers=NO_STORE)


def delete_credential(context: AppContext, request: Request) -> DeleteCredential:
    """Revoke a credential."""
    public = fields.name("name", request.names[0]).partition(".")[0]  # never echo the secret part
    return DeleteCredential(public)


def put_identity(context: AppContext, request: Request, body: _Identity) -> PutIdentity:
    """Create an identity or replace its roles."""
    exists, roles = _exists(request), tuple(dict.fromkeys(body.roles))
    # One entry too many is enough for the state machine to reject the command.
    roles = tuple([fields.name("roles", role) for role in roles[: AccessBounds.ROLES_OF_ONE + 1]])
    return PutIdentity(request.names[0], roles, exists)


def delete_identity(context: AppContext, request: Request) -> DeleteIdentity:
    """Delete an identity."""
    return DeleteIdentity(request.names[0])


def put_role(context: AppContext, request: Request, body: _Role) -> PutRole:
    """Create a role or replace its rules."""
    exists, rules = _exists(request), body.rules[: AccessBounds.RULES + 1]  # see `put_identity`
    for rule in rules:
        if rule.prefix:
            fields.text("rules.prefix", rule.prefix)
    return PutRole(request.names[0], rules, exists)


def delete_role(context: AppContext, request: Request) -> DeleteRole:
    """Delete a role."""
    return DeleteRole(request.names[0])


def _exists(request: Request) -> bool | None:
    """Return `Condition.exists`. Identities and roles have no versions, so only `*` can match."""
    condition = Condition.of(request.headers)
    if not condition.versions or condition.versions[0] is not None:
        text = "identities and roles have no entity tags"
        raise PreconditionFailed(text, name=request.names[0])
    return condition.exists


def _changed(reply: AccessChanged) -> schemas.AccessChanged:
    return {"name": reply.name}


async def list_identities(context: AppContext, request: Request, params: ListQuery) -> Response:
    """List identities."""

    def rows(*args: Any) -> list[IdentityView]:
        return context.machine.access.page_of_identities(*args)

    return await list_by_name(context, request, params, "identities", rows, _identity)


async def list_roles(context: AppContext, request: Request, params: ListQuery) -> Response:
    """List roles."""

    def rows(*args: Any) -> list[RoleView]:
        return context.machine.access.page_of_roles(*args)

    return await list_by_name(context, request, params, "roles", rows, _role)


def _identity(context: AppContext, found: IdentityView) -> schemas.Identity:
    roles, credentials = list(found.roles), list(found.credentials)
    times = [_times(context, public) for public in credentials]
    return {
        "name": found.name,
        "roles": roles,
        "credentials": credentials,
        "credential_times": times,
    }


def _times(context: AppContext, public: str) -> schemas.CredentialTimes:
    return {
        "id": public,
        "created": _date(context.machine.access.created.get(public)),
        "expires_in": credential_seconds_left(context.gateway, public),
        "intended_end": _date(context.machine.access.intended_end(public)),
    }


def _date(unix_ms: int | None) -> str | None:
    if unix_ms is None:
        return None
    return f"{datetime.fromtimestamp(unix_ms / 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"


def _role(context: AppContext, found: RoleView) -> schemas.Role:
    return {"name": found.name, "rules": list(found.rules)}


def _audited_credential(given: str) -> str:
    """Drop the secret, in case a client sent a whole credential instead of its public part."""
    return f"credentials/{given.partition('.')[0]}"


_ONE_IDENTITY, _ONE_ROLE = "/v1/identities/{name}", "/v1/roles/{name}"
_change = partial(declare.write, schema=schemas.AccessChanged, render=_changed, needs=FULL_ADMIN)

ROUTES = declare.group(
    declare.route("GET", "/v1/access", get_access, schemas.Access, needs=None),
    Route("POST", "/v1/access:begin", begin, schemas.CredentialGiven, _BEGIN, keyed=False),
    *declare.group(
        declare.route("GET", "/v1/identities", list_identities, schemas.Identities),
        _change("PUT", _ONE_IDENTITY, put_identity, conditional=True),
        _change("DELETE", _ONE_IDENTITY, delete_identity, priority=True),
        Route(
            "POST",
            f"{_ONE_IDENTITY}/credentials",
            add_credential,
            schemas.CredentialGiven,
            _CREDENTIAL,
            keyed=False,
        ),
        audit_name="identities/{}".format,
        parameters={"name": "The name of the identity."},
    ),
    _change(
        "DELETE",
        "/v1/credentials/{id}",
        delete_credential,
        priority=True,
        audit_name=_audited_credential,
        parameters={"id": "The public part of the credential: the text before the dot."},
    ),
    *declare.group(
        declare.route("GET", "/v1/roles", list_roles, schemas.Roles),
        _change("PUT", _ONE_ROLE, put_role, conditional=True),
        _change("DELETE", _ONE_ROLE, delete_role, priority=True),
        audit_name="roles/{}".format,
        parameters={"name": "The name of the role."},
    ),
    tag="access",
)
