"""/v1/access, /v1/identities and /v1/roles: who may do what."""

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
from raftcoord.server.api import fields
from raftcoord.server.api import schemas as shapes
from raftcoord.server.api.auth import Credential, new_credential
from raftcoord.server.api.conditions import Condition
from raftcoord.server.api.problems import problem
from raftcoord.server.api.request import Body, Call
from raftcoord.server.api.response import NO_STORE, Answer
from raftcoord.server.api.router import Route
from raftcoord.server.context import (
    KEY,
    PAGES,
    READ,
    Front,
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


async def begin(front: Front, call: Call) -> Answer:
    """POST /v1/access:begin {identity} → {identity, credential}"""
    name = fields.name("identity", (await _plain(call, _BEGIN)).identity)
    made = new_credential()
    return await _given(front, call, name, made, BeginAccess(name, made.public, made.digest))


async def get_access(front: Front, call: Call) -> Answer:
    """GET /v1/access → {begun, identity, rules}: of who asks"""
    access, identity = front.machine.access, call.caller.identity

    def query() -> shapes.Access:
        # Where nobody is asked who he is, everybody may do what the operator may.
        rules = access.rules_of(identity if access.begun else OPERATOR)
        return {"begun": access.begun, "identity": identity or None, "rules": rules}

    found = await read(front, call.query(*READ), query)
    return Answer(found.value, found.revision, headers=NO_STORE + found.headers)


async def add_credential(front: Front, call: Call) -> Answer:
    """POST /v1/identities/{name}/credentials → {identity, credential}"""
    await _plain(call, NOTHING)
    name, made = fields.name("name", call.names[0]), new_credential()
    return await _given(front, call, name, made, PutCredential(name, made.public, made.digest))


async def _plain(call: Call, body: Body[Any]) -> Any:
    call.query()
    if KEY in call.request.headers:
        # Its answer would be kept under the key, and a credential is kept nowhere.
        raise Malformed(f"{KEY} is not heeded by this route", field=KEY, allowed="no such header")
    return await call.body(body)


async def _given(
    front: Front, call: Call, name: str, made: Credential, command: BeginAccess | PutCredential
) -> Answer:
    """Show the credential, this once."""
    ended = await submit(front, call, command)
    if isinstance(ended.reply, RaftcoordError):
        return problem(ended.reply, ended.revision, headers=NO_STORE)
    answer: shapes.CredentialGiven = {"identity": name, "credential": made.text}
    return Answer(answer, ended.revision, headers=NO_STORE)


async def delete_credential(front: Front, call: Call) -> Answer:
    """DELETE /v1/credentials/{id} → {name}"""
    public = _name(call).partition(".")[0]  # whoever sends all of it does not see it again
    return await _change(front, call, DeleteCredential(public))


async def put_identity(front: Front, call: Call) -> Answer:
    """PUT /v1/identities/{name} {roles} → {name}"""
    name, exists = _name(call), _exists(call)
    roles = (await call.body(_IDENTITY)).roles
    roles = tuple(dict.fromkeys(fields.name("roles", role) for role in roles))
    return await _change(front, call, PutIdentity(name, roles, exists))


async def delete_identity(front: Front, call: Call) -> Answer:
    """DELETE /v1/identities/{name} → {name}"""
    return await _change(front, call, DeleteIdentity(_name(call)))


async def put_role(front: Front, call: Call) -> Answer:
    """PUT /v1/roles/{name} {rules: [{verb, kind, prefix?}]} → {name}"""
    name, exists = _name(call), _exists(call)
    rules = (await call.body(_ROLE)).rules
    for rule in rules:
        if rule.prefix:
            fields.text("rules.prefix", rule.prefix)
    return await _change(front, call, PutRole(name, rules, exists))


async def delete_role(front: Front, call: Call) -> Answer:
    """DELETE /v1/roles/{name} → {name}"""
    return await _change(front, call, DeleteRole(_name(call)))


def _name(call: Call) -> str:
    call.query()
    return fields.name("name", call.names[0])


def _exists(call: Call) -> bool | None:
    """Return `Condition.exists`: these have no versions, and no other tag ever matches."""
    condition = Condition.of(call.request)
    if not condition.versions or condition.versions[0] is not None:
        text = "identities and roles have no entity tags"
        raise PreconditionFailed(text, name=call.names[0])
    return condition.exists


async def _change(front: Front, call: Call, command: Any) -> Answer:
    return settled(await submit(front, call, command), _changed)


def _changed(reply: AccessChanged) -> shapes.AccessChanged:
    return {"name": reply.name}


async def list_identities(front: Front, call: Call) -> Answer:
    """GET /v1/identities?prefix&limit&after → {identities, next}"""

    def rows(*asked: Any) -> list[IdentityView]:
        return front.machine.access.page_of_identities(*asked)

    return await list_by_name(front, call, "identities", rows, _identity)


async def list_roles(front: Front, call: Call) -> Answer:
    """GET /v1/roles?prefix&limit&after → {roles, next}"""

    def rows(*asked: Any) -> list[RoleView]:
        return front.machine.access.page_of_roles(*asked)

    return await list_by_name(front, call, "roles", rows, _role)


def _identity(front: Front, found: IdentityView) -> shapes.Identity:
    roles, credentials = list(found.roles), list(found.credentials)
    return {"name": found.name, "roles": roles, "credentials": credentials}


def _role(front: Front, found: RoleView) -> shapes.Role:
    return {"name": found.name, "rules": list(found.rules)}


_ONE_IDENTITY, _ONE_ROLE = "/v1/identities/{name}", "/v1/roles/{name}"

ROUTES = (
    Route("GET", "/v1/access", get_access, shapes.Access, query=READ),
    Route("POST", "/v1/access:begin", begin, shapes.CredentialGiven, _BEGIN),
    Route("GET", "/v1/identities", list_identities, shapes.Identities, query=PAGES),
    Route("PUT", _ONE_IDENTITY, put_identity, shapes.AccessChanged, _IDENTITY, conditional=True),
    Route("DELETE", _ONE_IDENTITY, delete_identity, shapes.AccessChanged),
    Route(
        "POST",
        "/v1/identities/{name}/credentials",
        add_credential,
        shapes.CredentialGiven,
        NOTHING,
    ),
    Route("DELETE", "/v1/credentials/{id}", delete_credential, shapes.AccessChanged),
    Route("GET", "/v1/roles", list_roles, shapes.Roles, query=PAGES),
    Route("PUT", _ONE_ROLE, put_role, shapes.AccessChanged, _ROLE, conditional=True),
    Route("DELETE", _ONE_ROLE, delete_role, shapes.AccessChanged),
)
