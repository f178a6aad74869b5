"""etcd's routes for versions, members, status and login."""

from contextlib import suppress
from typing import Any, Final

from raftcoord.errors import ClusterError, Unauthenticated
from raftcoord.server.context import AppContext
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import NO_STORE, Response
from raftcoord.server.operations.leader.members import members_of
from raftcoord.server.routes.etcd.encoding import Body
from raftcoord.server.routes.etcd.wire import Code, Message, etcd_error, header, numeric_id, respond

VERSION: Final = "3.5.0"
"""The version of etcd whose protocol is served. Clients choose their path prefix by it."""


async def get_version(context: AppContext, request: Request) -> Response:
    """Get the version of the protocol."""
    await request.read()  # Patroni sends a body, and keeps the connection
    return respond(request, {"etcdserver": VERSION, "etcdcluster": VERSION})


async def get_health(context: AppContext, request: Request) -> Response:
    """Get whether this node can serve a linearizable read."""
    try:
        await context.gateway.confirm()
    except ClusterError as error:
        # Not encoded yet, because traces read the fields of every 5xx response.
        return Response({"health": "false", "reason": error.detail}, status=503)
    return respond(request, {"health": "true", "reason": ""})


async def list_members(context: AppContext, request: Request, message: Message) -> Body:
    """List the members. Patroni replaces its configured hosts by their `clientURLs`.

    The route is public, because Patroni 4.0 requests it before its login. Unless the node admits
    everyone, it omits `peerURLs`: /v1/status does not show the peer address of the node itself.
    """
    transport = request.transport
    is_secure = transport is not None and transport.get_extra_info("ssl_object") is not None
    scheme = "https" if is_secure else "http"
    members = []
    for name, member in members_of(context.status()).items():
        shown: dict[str, Any] = {"ID": numeric_id(name), "name": name}
        if not context.auth.is_restricted(context.machine):
            shown["peerURLs"] = [f"{scheme}://{member.peer}"]
        shown["clientURLs"] = [f"{scheme}://{member.http}"]
        members.append(shown if member.voter else shown | {"isLearner": True})
    head = header(context)
    del head["revision"]
    return {"header": head, "members": members}


async def get_status(context: AppContext, request: Request, message: Message) -> Body:
    """Get this node's view of the cluster. The size of the database is that of the keys."""
    status, machine = context.status(), context.machine
    size = machine.key_store.table.account.bytes
    numbers = {
        "dbSize": size,
        "leader": status.leader and numeric_id(status.leader),
        "raftIndex": status.commit,
        "raftTerm": status.term,
        "raftAppliedIndex": machine.applied,
        "dbSizeInUse": size,
    }
    shown = {name: str(number) for name, number in numbers.items() if number}
    return {"header": header(context), "version": VERSION, **shown}


async def list_alarms(context: AppContext, request: Request, message: Message) -> Body:
    """List no alarms, for `etcdctl endpoint health`. raftcoord's problems are at /v1/cluster."""
    if message.choice("action", ("GET", "ACTIVATE", "DEACTIVATE")) == "ACTIVATE":
        raise etcd_error(Code.UNIMPLEMENTED, "raftcoord cannot activate an alarm")
    return {"header": header(context)}


async def authenticate(context: AppContext, request: Request, message: Message) -> Response:
    """Log in with an identity and its credential as the password, which is also the token."""
    name, password = message.text("name"), message.text("password").strip()
    await context.gateway.read(lambda: None)
    access = context.machine.access
    if not access.begun:
        raise etcd_error(Code.FAILED_PRECONDITION, "authentication is not enabled")
    with suppress(Unauthenticated):
        if context.auth.from_credential(access, password).identity == name:
            response = respond(request, {"header": header(context), "token": password})
            response.headers = NO_STORE
            return response
    text = "the name must be an identity, and the password one of its credentials"
    raise Unauthenticated(text, reason="login")


async def unimplemented(context: AppContext, request: Request) -> Response:
    """Reject any other of etcd's routes."""
    text = (
        f"raftcoord does not serve {request.path[:200]}; of etcd's routes it has kv, lease, watch,"
        " lock, election, member/list, status, alarm and authenticate"
    )
    raise etcd_error(Code.UNIMPLEMENTED, text)
