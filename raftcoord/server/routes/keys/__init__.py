"""/v1/keys: a replicated store of small values."""

from raftcoord.server.routes import declare
from raftcoord.server.routes.keys import reads, watch, writes

_of_keys = declare.collection("keys", key="The key. Its slashes need no escape.")

ROUTES = _of_keys(*reads.ROUTES, *writes.ROUTES, *watch.ROUTES)
