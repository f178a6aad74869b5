"""etcd's routes for keys."""

from raftcoord.commands import (
    CommitKeys,
    CompactKeys,
    KeysCommitted,
)
from raftcoord.errors import LimitReached, Overloaded, RevisionForgotten
from raftcoord.machine.keys.conditions import Plan
from raftcoord.server.context import AppContext
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.submit import authorize, reauthorize
from raftcoord.server.routes.etcd import requests
from raftcoord.server.routes.etcd.encoding import Body, encoding_of
from raftcoord.server.routes.etcd.requests import Part, Range, Txn, Write
from raftcoord.server.routes.etcd.results import Results
from raftcoord.server.routes.etcd.wire import Code, Message, etcd_error, execute, header
from raftcoord.server.routes.keys.values import ValueParser


async def get_range(context: AppContext, request: Request, message: Message) -> Body:
    """Get the keys of a range."""
    read = requests.parse_range(message)
    return await _read(context, request, read, is_current=not read.revision)


async def put(context: AppContext, request: Request, message: Message) -> Body:
    """Create or replace a key."""
    write = requests.parse_put(message, ValueParser())
    return await _write(context, request, write)


async def delete_range(context: AppContext, request: Request, message: Message) -> Body:
    """Delete the keys of a range."""
    return await _write(context, request, requests.parse_delete(message))


async def txn(context: AppContext, request: Request, message: Message) -> Body:
    """Run a transaction. One that cannot write needs no log entry."""
    parsed = requests.parse_txn(message)
    leaves = _leaves(parsed)
    is_current = not any(isinstance(leaf, Range) and leaf.revision for leaf in leaves)
    if not any(isinstance(leaf, Write) for leaf in leaves):
        return await _read(context, request, parsed, is_current=is_current)
    if not is_current:  # such a read could fail after the writes
        text = "raftcoord reads at a revision only in a txn without writes"
        raise etcd_error(Code.UNIMPLEMENTED, text)
    return await _write(context, request, parsed)


async def compact(context: AppContext, request: Request, message: Message) -> Body:
    """Hide the revisions below one."""
    revision = message.integer("revision")
    await execute(context, request, CompactKeys(revision), KeysCommitted)
    return {"header": header(context)}


def _leaves(part: Part) -> list[Part]:
    if not isinstance(part, Txn):
        return [part]
    return [leaf for child in (*part.success, *part.failure) for leaf in _leaves(child)]


async def _read(
    context: AppContext, request: Request, part: Range | Txn, *, is_current: bool
) -> Body:
    command = CommitKeys((part.operation,))
    await authorize(context, request, command)
    await context.gateway.read(lambda: None)
    if isinstance(part, Txn) or not part.operation.span.is_one_key:
        await request.next_turn()
    keys = context.machine.key_store
    reauthorize(context, request, command)
    plan = Plan()
    plan.choose(command.operations, keys.rows)
    reply = KeysCommitted(keys.version, (0,) * len(plan.actions), tuple(plan.failed))
    try:
        return await _respond(context, request, part, reply)
    except RevisionForgotten:
        if not is_current:
            raise
        raise Overloaded("the keys changed faster than they could be read; retry") from None


async def _write(context: AppContext, request: Request, part: Part) -> Body:
    reply = await execute(context, request, CommitKeys((part.operation,)), KeysCommitted)
    try:
        return await _respond(context, request, part, reply)
    except (RevisionForgotten, LimitReached) as error:
        text = f"the request was executed at revision {reply.version}, but {error.detail}"
        raise etcd_error(Code.UNKNOWN, text) from None


async def _respond(context: AppContext, request: Request, part: Part, reply: KeysCommitted) -> Body:
    body = await context.pacer.run(Results(context.machine, reply, encoding_of(request)).of(part))
    return {"header": header(context, reply.version), **body}
