"""etcd's v3 API, on the same keys as /v1/keys. A lease is a session.

The routes serve the JSON protocol, and the messages that `server.grpc` passes to them.

- `wire`, `encoding`: the lenient decoding of requests, and the form of responses and errors.
- `requests`, `results`, `kv`: parsing, rendering and running of ranges, writes and transactions.
- `leases`, `watch`, `locks` with `queues`, `cluster`: the other routes.

Source: etcd's api/etcdserverpb/rpc.proto, and the JSON mapping of Protocol Buffers 3.
"""

from collections.abc import Awaitable, Callable
from functools import wraps
from typing import Any

from raftcoord.server.context import AppContext
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.route import Protocol, Route
from raftcoord.server.handling.router import ETCD_PREFIXES
from raftcoord.server.routes import declare
from raftcoord.server.routes.etcd import cluster, kv, leases, locks, watch
from raftcoord.server.routes.etcd.encoding import Body
from raftcoord.server.routes.etcd.wire import Message, respond, translate

Operation = Callable[[AppContext, Request, Message], Awaitable[Body | Response]]

# Any identity may open sessions, so the operator must have created the default one.
_ETCD = Protocol(default_identity="if it exists", bare_credential=True, translate=translate)


def _routes(prefix: str) -> tuple[Route, ...]:
    def post(path: str, operation: Operation, response: Any = dict, **options: Any) -> Route:
        @wraps(operation)
        async def handler(context: AppContext, request: Request) -> Response:
            result = await operation(context, request, await Message.of(request))
            return result if isinstance(result, Response) else respond(request, result)

        return Route("POST", prefix + path, handler, response, **options)

    return declare.group(
        post("kv/put", kv.put),
        post("kv/deleterange", kv.delete_range),
        post("kv/txn", kv.txn),
        post("kv/compaction", kv.compact),
        post("lease/grant", leases.grant),
        post("lease/keepalive", leases.keep_alive, priority=True),
        post("kv/lease/revoke", leases.revoke, priority=True),
        post("lease/revoke", leases.revoke, priority=True),
        post("auth/authenticate", cluster.authenticate, public=True),
        post("kv/range", kv.get_range, is_query=True),
        post("kv/lease/timetolive", leases.time_to_live, is_query=True),
        post("lease/timetolive", leases.time_to_live, is_query=True),
        post("kv/lease/leases", leases.list_leases, is_query=True),
        post("lease/leases", leases.list_leases, is_query=True),
        post("cluster/member/list", cluster.list_members, is_query=True, public=True),
        post("maintenance/status", cluster.get_status, is_query=True),
        post("maintenance/alarm", cluster.list_alarms, is_query=True),
        post("watch", watch.watch, response=None, is_query=True),
        post("lock/lock", locks.lock),
        post("lock/unlock", locks.unlock, priority=True),
        post("election/campaign", locks.campaign),
        post("election/proclaim", locks.proclaim),
        post("election/resign", locks.resign, priority=True),
        post("election/leader", locks.get_leader, is_query=True),
        post("election/observe", locks.observe, response=None, is_query=True),
        Route("POST", prefix + "{rest}", cluster.unimplemented),
        protocol=_ETCD,
        needs=None,  # the body names the keys, so the handlers authorize
    )


ROUTES = (
    Route("GET", "/version", cluster.get_version, public=True),
    Route("GET", "/health", cluster.get_health, public=True, is_probe=True),
    *(route for prefix in ETCD_PREFIXES for route in _routes(prefix)),
)
