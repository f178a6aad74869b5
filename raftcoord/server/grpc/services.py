"""The methods of etcd's services, and how their calls are served."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import closing, nullcontext
from typing import Final, NamedTuple

from raftcoord.errors import RaftcoordError
from raftcoord.server.connections.http2 import Handover
from raftcoord.server.context import AppContext
from raftcoord.server.grpc.calls import Call, failed
from raftcoord.server.grpc.stream import CallFailed, Stream
from raftcoord.server.grpc.watches import serve_watches
from raftcoord.server.routes.etcd.encoding import Body
from raftcoord.server.routes.etcd.wire import Code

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

    async def renew(message: Body) -> None:
        await call.send((await call.handle(message)).value["result"])
        places.release()

    async with asyncio.TaskGroup() as renewals:
        while (message := await call.receive()) is not None:
            await places.acquire()
            renewals.create_task(renew(message))


class Method(NamedTuple):
    """A method of a service.

    Attributes:
        path: that of its route, below /v3/.
        request, response: its messages in `messages`.
        is_long: whether a call streams or waits.
    """

    path: str
    request: str
    response: str
    run: Callable[[Call], Awaitable[None]] = _unary
    is_long: bool = False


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
        # It does not count as long, so that waiters and watches cannot keep a lease from renewal.
        "LeaseKeepAlive": Method("lease/keepalive", "Lease", "LeaseResponse", _keep_alive),
        "LeaseTimeToLive": Method("lease/timetolive", "Lease", "LeaseResponse"),
        "LeaseLeases": Method("lease/leases", "Empty", "LeasesResponse"),
    },
    "etcdserverpb.Watch": {
        "Watch": Method("watch", "WatchRequest", "WatchResponse", serve_watches, is_long=True),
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
        "Lock": Method("lock/lock", "QueueRequest", "LockResponse", is_long=True),
        "Unlock": Method("lock/unlock", "UnlockRequest", "Done"),
    },
    "v3electionpb.Election": {
        "Campaign": Method("election/campaign", "QueueRequest", "CampaignResponse", is_long=True),
        "Proclaim": Method("election/proclaim", "TermRequest", "Done"),
        "Resign": Method("election/resign", "TermRequest", "Done"),
        "Leader": Method("election/leader", "QueueRequest", "LeaderResponse"),
        "Observe": Method(
            "election/observe", "QueueRequest", "LeaderResponse", _observe, is_long=True
        ),
    },
}
METHODS: Final = {
    f"/{service}/{name}": method
    for service, methods in _SERVICES.items()
    for name, method in methods.items()
}


async def serve(
    context: AppContext,
    connection: Handover,
    stream: Stream,
    headers: dict[bytes, bytes],
    long_calls: asyncio.Semaphore,
) -> None:
    """Serve a call up to its status. Raises CallFailed, possibly in a group.

    Args:
        long_calls: the connection's places for calls that stream or wait.
    """
    name = headers.get(b":path", b"").decode("latin-1")
    method = METHODS.get(name)
    if method is None:
        raise CallFailed(Code.UNIMPLEMENTED, f"raftcoord does not serve {name[:200]}")
    if method.is_long and long_calls.locked():
        text = "this connection has too many watch streams and waiting calls; use a further one"
        raise CallFailed(Code.RESOURCE_EXHAUSTED, text)
    kinds = method.request, method.response
    async with long_calls if method.is_long else nullcontext():
        await method.run(Call(context, connection, stream, headers, method.path, kinds))
