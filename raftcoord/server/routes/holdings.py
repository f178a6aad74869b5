"""/v1/sessions/{id}/holdings: what a session holds and waits for."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from raftcoord.commands import Need, transaction_need
from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.machine import Machine
from raftcoord.server.context import (
    AppContext,
    ReadQuery,
    read_paced,
)
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.routes import declare
from raftcoord.server.routes.keys.values import as_text
from raftcoord.server.routes.sessions import of_one_session, readable_session, session_id
from raftcoord.server.schemas import locks as schemas
from raftcoord.shared.incremental import Incremental
from raftcoord.shared.kinds import Kind

_LISTS = ("locks", "elections", "waits", "members", "former_members", "transactions", "keys")


class _Holding(NamedTuple):
    """An entry of the response.

    Attributes:
        field: the list that it belongs to.
        entry: None if the API cannot represent it.
        need: the permission to see it.
    """

    field: str
    entry: Any
    need: Need


async def get_holdings(context: AppContext, request: Request, params: ReadQuery) -> Response:
    """List what a session holds and waits for, as far as the caller may read it."""
    number = session_id(request)

    def query() -> list[_Holding]:
        return list(_holdings(context.machine, readable_session(context, request, number).id))

    result = await read_paced(context, request, params, query)
    body = await context.pacer.run(_readable(context, request.caller.identity, result.value))
    return Response(body, result.revision, headers=result.headers)


def _holdings(machine: Machine, number: int) -> Iterator[_Holding]:
    """Yield the holdings of a session in a stable order."""
    held = machine.sessions.held_by(number)
    grants, waiters = machine.locks.grants, machine.locks.queues.waiters
    for (token,) in sorted(held.get("grant", ())):
        if grant := grants.live(token, grants.with_packed_meta(token)):
            kind, name = _kind_and_name(grant.name)
            shown: schemas.Held = {"name": name, "token": token, "owner": grant.holder.owner}
            yield _Holding(kind, shown, Need("read", kind, name))
    for (sequence,) in sorted(held.get("wait", ())):
        waiter = waiters[sequence]
        kind, name = _kind_and_name(waiter.name)
        wait: schemas.Wait = {"kind": kind, "name": name, "owner": waiter.holder.owner}
        yield _Holding("waits", wait, Need("read", kind, name))
    for ring, member in sorted(held.get("member", ())):
        yield _Holding("members", {"ring": ring, "id": member}, Need("read", "rings", ring))
    for ring, born in sorted(held.get("former", ())):
        member = machine.rings.handoff.incarnations.rows[ring, born].member
        yield _Holding("former_members", {"ring": ring, "id": member}, Need("read", "rings", ring))
    for (transaction,) in sorted(held.get("transaction", ())):
        yield _Holding("transactions", transaction, transaction_need("read", transaction))
    for key in map(as_text, machine.key_store.held_by(number)):
        yield _Holding("keys", key, Need("read", "keys", key or ""))


def _kind_and_name(lock: str) -> tuple[Kind, str]:
    kind: Kind = "elections" if lock.startswith(ELECTION_PREFIX) else "locks"
    return kind, lock.removeprefix(ELECTION_PREFIX)


def _readable(
    context: AppContext, identity: str, held: list[_Holding]
) -> Incremental[dict[str, Any]]:
    """Build the response body, in steps: each of 1,024 names may be checked against 64 roles."""
    lists: dict[str, list[Any]] = {field: [] for field in _LISTS}
    for field, entry, need in held:
        access = context.machine.access
        if entry is not None and (not access.begun or access.allows(identity, need)):
            lists[field].append(entry)
        yield
    return {**lists, "hidden": len(held) - sum(map(len, lists.values()))}


ROUTES = of_one_session(
    declare.route(
        "GET",
        "/v1/sessions/{id}/holdings",
        get_holdings,
        schemas.Holdings,
        id_prefix="sessions",
    ),
)
