"""The clients of all releases work with the nodes of this build, because the HTTP API stays."""

from raftcoord.client import Client
from raftcoord.commands import KEY_STORE
from raftcoord.testing import MemoryCluster
from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster
from tests.released import FIRST, Release, each_release_since, output_of, released_build

__all__ = ["raftcoord_client", "raftcoord_cluster"]

PROGRAM = """
import json, sys
from raftcoord.client import Client

found = {}
with Client(sys.argv[1]) as client:
    found["busy"] = client.lock("busy").try_lock()
    with client.lock("job") as grant:
        found["token"] = grant.token
        with client.transaction(["a", "b"], guards=[grant]) as transaction:
            transaction.vote("a", "b")
    found["transaction"] = transaction.id
    ring = client.ring("cache")
    with ring.join("a"):
        found["owner"] = ring.get("user:42")
    if hasattr(client, "keys"):
        client.keys.put("copy", client.keys.get("original"))
print(json.dumps(found))
"""


@each_release_since(FIRST, defer_middle=True)
def test_a_released_client_uses_locks_transactions_rings_and_keys(
    release: Release, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    client = raftcoord_client
    client.keys.put("original", {"a": [1]})
    with client.lock("busy", ttl=600) as earlier:
        found = output_of(released_build(release), "-c", PROGRAM, raftcoord_cluster.address)
    assert (found["busy"], found["owner"]) == (None, "a")
    with client.lock("job", wait=0) as later:
        assert earlier.token < found["token"] < later.token
    assert client.transaction_state(found["transaction"])["decision"] == "commit"
    assert not client.ring("cache").members()
    if release.level >= KEY_STORE:
        assert client.keys.get("copy") == {"a": [1]}
