"""/v1/keys: a replicated store of small values."""

from raftcoord.server.routes.keys import reads, watch, writes

ROUTES = (*reads.ROUTES, *writes.ROUTES, *watch.ROUTES)
