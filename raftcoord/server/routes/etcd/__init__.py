"""etcd's v3 JSON protocol, on the same keys as /v1/keys. A lease is a session.

- `wire`: the lenient decoding of requests, and the form of responses and errors.
- `requests`, `results`, `kv`: parsing, rendering and running of ranges, writes and transactions.
- `leases`, `watch`, `cluster`: the other routes.

Source: etcd's api/etcdserverpb/rpc.proto, and the JSON mapping of Protocol Buffers 3.
"""

from raftcoord.server.handling.router import ETCD_PREFIXES, Handler, Route
from raftcoord.server.routes.etcd import cluster, kv, leases, watch
from raftcoord.server.routes.etcd.wire import translate

_WRITES: dict[str, Handler] = {
    "kv/put": kv.put,
    "kv/deleterange": kv.delete_range,
    "kv/txn": kv.txn,
    "kv/compaction": kv.compact,
    "lease/grant": leases.grant,
    "lease/keepalive": leases.keep_alive,
    "kv/lease/revoke": leases.revoke,
    "lease/revoke": leases.revoke,
    "auth/authenticate": cluster.authenticate,
}
_READS: dict[str, Handler] = {
    "kv/range": kv.get_range,
    "kv/lease/timetolive": leases.time_to_live,
    "lease/timetolive": leases.time_to_live,
    "kv/lease/leases": leases.list_leases,
    "lease/leases": leases.list_leases,
    "cluster/member/list": cluster.list_members,
    "maintenance/status": cluster.get_status,
}


def _routes(prefix: str) -> list[Route]:
    routes = [
        Route("POST", prefix + path, handler, dict, is_query=path in _READS, translate=translate)
        for path, handler in (_WRITES | _READS).items()
    ]
    return [
        *routes,
        Route("POST", prefix + "watch", watch.watch, is_query=True, translate=translate),
        Route("POST", prefix + "{rest}", cluster.unimplemented, translate=translate),
    ]


ROUTES = (
    Route("GET", "/version", cluster.get_version),
    Route("GET", "/health", cluster.get_health),
    *(route for prefix in ETCD_PREFIXES for route in _routes(prefix)),
)
