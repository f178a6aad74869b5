"""The methods of etcd's services, and how their calls are served."""

import asyncio
import traceback
from collections.abc import Awaitable, Callable
from contextlib import closing, nullcontext
from typing import Final, NamedTuple

from raftcoord.errors import RaftcoordError
from raftcoord.server.connections.http2 import Handover
from raftcoord.server.context import AppContext
from raftcoord.server.grpc.calls import Call, failed
from raftcoord.server.grpc.limits import RENEWALS, WAITS, CallLimits
from raftcoord.server.grpc.stream import CallFailed, Encoded, Stream
from raftcoord.server.grpc.watches import serve_watches
from raftcoord.server.routes.etcd.encoding import Body
from raftcoord.server.routes.etcd.wire import Code, Failure

MAX_RENEWALS: Final = 256
"""Concurrent keepalives of one stream. A Go client sends those of all its leases on it, and a busy
node collects each for 50 ms, so one at a time would let leases expire."""


async def _unary(call: Call) -> None:
    await call.send((await call.handle(await call.receive_one())).value)


async def _observe(call: Call) -> None:
    response = await call.handle(await call.receive_one())
    with closing(response.messages) as source:
        try:
            while True:
                await call.stream.send([message.value for message in await source.next()])
        except RaftcoordError as error:
            raise failed(error) from None


async def _keep_alive(call: Call) -> None:
    places = asyncio.Semaphore(MAX_RENEWALS)
    failures: list[Failure] = []
    unsent: list[Encoded] = []
    reader: asyncio.Task[None] | None = None

    async def renew(message: Body) -> None:
        response = await call.attempt(message)
        if isinstance(response, Failure):
            failures.append(response)
            assert reader is not None
            reader.cancel()  # the other renewals still get their responses
        else:
            unsent.append(await call.encode(response.value["result"]))
            if len(unsent) == 1:  # otherwise another task is sending
                await send_all()

    async def send_all() -> None:
        # Tasks that each waited to send their own response would send only one in each turn.
        while batch := unsent.copy():
            await call.stream.send(batch)
            del unsent[: len(batch)]
            for _ in batch:
                places.release()

    async def read() -> None:
        while (message := await call.receive()) is not None:
            await places.acquire()
            tasks.create_task(renew(message))

    try:
        async with asyncio.TaskGroup() as tasks:
            reader = tasks.create_task(read())
    finally:
        reader = None  # a cancelled reader would form a cycle with `renew`, through its traceback
    if failures:
        raise CallFailed(failures[0].code, failures[0].text)


class Method(NamedTuple):
    """A method of a service.

    Attributes:
        path: that of its route, below /v3/.
        request, response: its messages in `messages`.
        counts_as: the kind in `limits.LONG_CALLS` if a call streams or waits.
        rejection: the status of a call beyond that limit.
    """

    path: str
    request: str
    response: str
    run: Callable[[Call], Awaitable[None]] = _unary
    counts_as: str = ""
    rejection: Code = Code.RESOURCE_EXHAUSTED


_SERVICES: Final = {
    "etcdserverpb.KV": {
        "Range": Method("kv/range", "RangeRequest", "RangeResponse"),
        "Put": Method("kv/put", "PutRequest", "PutResponse"),
        "DeleteRange": Method("kv/deleterange", "DeleteRequest", "DeleteResponse"),
        "Txn": Method("kv/txn", "TxnRequest", "TxnResponse"),
        "Compact": Method("kv/compaction", "CompactRequest", "Done"),
    },
    "etcdserverpb.Lease": {
        "LeaseGrant": Method("lease/grant", "GrantRequest", "LeaseResponse"),
        "LeaseRevoke": Method("lease/revoke", "Lease", "Done"),
        "LeaseKeepAlive": Method(
            "lease/keepalive", "Lease", "LeaseResponse", _keep_alive, RENEWALS
        ),
        "LeaseTimeToLive": Method("lease/timetolive", "Lease", "LeaseResponse"),
        "LeaseLeases": Method("lease/leases", "Empty", "LeasesResponse"),
    },
    "etcdserverpb.Watch": {
        "Watch": Method(
            "watch", "WatchRequest", "WatchResponse", serve_watches, WAITS, Code.UNAVAILABLE
        ),
    },
    "etcdserverpb.Cluster": {
        "MemberList": Method("cluster/member/list", "Empty", "MembersResponse"),
    },
    "etcdserverpb.Maintenance": {
        "Status": Method("maintenance/status", "Empty", "StatusResponse"),
        "Alarm": Method("maintenance/alarm", "AlarmRequest", "Done"),
    },
    "etcdserverpb.Auth": {
        "Authenticate": Method("auth/authenticate", "LoginRequest", "LoginResponse"),
    },
    "v3lockpb.Lock": {
        "Lock": Method("lock/lock", "QueueRequest", "LockResponse", _unary, WAITS),
        "Unlock": Method("lock/unlock", "UnlockRequest", "Done"),
    },
    "v3electionpb.Election": {
        "Campaign": Method("election/campaign", "QueueRequest", "CampaignResponse", _unary, WAITS),
        "Proclaim": Method("election/proclaim", "TermRequest", "Done"),
        "Resign": Method("election/resign", "TermRequest", "Done"),
        "Leader": Method("election/leader", "QueueRequest", "LeaderResponse"),
        "Observe": Method("election/observe", "QueueRequest", "LeaderResponse", _observe, WAITS),
    },
}
METHODS: Final = {
    f"/{service}/{name}": method
    for service, methods in _SERVICES.items()
    for name, method in methods.items()
}


def is_keepalive(headers: dict[bytes, bytes]) -> bool:
    """Return whether a call with these headers renews leases."""
    return headers.get(b":path") == b"/etcdserverpb.Lease/LeaseKeepAlive"


async def serve(
    context: AppContext,
    connection: Handover,
    stream: Stream,
    headers: dict[bytes, bytes],
    limits: CallLimits,
) -> None:
    """Serve a call up to its status. Raises CallFailed, possibly in a group."""
    name = headers.get(b":path", b"").decode("latin-1")
    method = METHODS.get(name)
    if method is None:
        raise CallFailed(Code.UNIMPLEMENTED, f"raftcoord does not serve {name[:200]}")
    kinds = method.request, method.response
    with (
        limits.long_call(method.counts_as, method.rejection) if method.counts_as else nullcontext()
    ):
        call = Call(
            context=context,
            connection=connection,
            limits=limits,
            stream=stream,
            metadata=headers,
            path=method.path,
            kinds=kinds,
        )
        try:
            await method.run(call)
        except asyncio.CancelledError as error:
            # In Python 3.11, a TaskGroup's frame and this exception refer to each other. If a slow
            # pass of the `collector` has frozen the call, that cycle would keep it for an hour.
            traceback.clear_frames(error.__traceback__)
            raise
