"""etcd's v3 JSON protocol, on the same keys as /v1/keys. A lease is a session.

- `wire`: the lenient decoding of requests, and the form of responses and errors.
- `requests`, `results`, `kv`: parsing, rendering and running of ranges, writes and transactions.
- `leases`, `watch`, `cluster`: the other routes.

Source: etcd's api/etcdserverpb/rpc.proto, and the JSON mapping of Protocol Buffers 3.
"""

from typing import Any

from raftcoord.server.handling.route import Handler, Protocol, Route
from raftcoord.server.handling.router import ETCD_PREFIXES
from raftcoord.server.routes import declare
from raftcoord.server.routes.etcd import cluster, kv, leases, watch
from raftcoord.server.routes.etcd.wire import translate

# Any identity may open sessions, so the operator must have created the default one.
_ETCD = Protocol(default_identity="if it exists", bare_credential=True, translate=translate)


def _routes(prefix: str) -> tuple[Route, ...]:
    def post(path: str, handler: Handler, **options: Any) -> Route:
        return Route("POST", prefix + path, handler, dict, **options)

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
        Route("POST", prefix + "watch", watch.watch, is_query=True),
        Route("POST", prefix + "{rest}", cluster.unimplemented),
        protocol=_ETCD,
        needs=None,  # the body names the keys, so the handlers authorize
    )


ROUTES = (
    Route("GET", "/version", cluster.get_version, public=True),
    Route("GET", "/health", cluster.get_health, public=True, is_probe=True),
    *(route for prefix in ETCD_PREFIXES for route in _routes(prefix)),
)
