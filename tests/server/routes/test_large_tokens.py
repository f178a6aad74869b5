"""Tokens and ring versions of 16 digits, as a cluster has them that `--auto` has founded."""

from raftcoord.machine.successor import MAX_CLOCK
from raftcoord.server.operations.leader.duties import founding_payload
from tests.server.harness import Harness, in_loop, raise_level, served
from tests.server.routes.etcd_helpers import Etcd

FIRST = MAX_CLOCK + 1


def found(server: Harness) -> None:
    server.node.append(founding_payload(1 << 40, FIRST))
    raise_level(server)


@in_loop
async def test_tokens_and_ring_versions_make_the_round_trip() -> None:
    async with served(level=1) as server:
        found(server)
        assert (await server.get("/lock?key=a&expire=9&value=v")).json()["token"] == FIRST
        assert (await server.delete(f"/v1/locks/a?token={FIRST}")).json()["tokens"] == [FIRST]
        version = (await server.put("/v1/rings/r/members/a", {})).json()["version"]
        ring = await server.get(f"/v1/rings/r?version={version}")
        assert (version >= FIRST, str(version) in ring.headers["etag"]) == (True, True)
        left = await server.request(
            "DELETE", "/v1/rings/r/members/a", None, {"If-Match": ring.headers["etag"]}
        )
        assert left.status == 200


@in_loop
async def test_the_revisions_of_etcd_stay_small() -> None:
    """etcd's clients fence with the revision of a lock's key, and may keep it in 32 bits."""
    async with served(level=1) as server:
        found(server)
        etcd = Etcd(server)
        lease = (await etcd("lease/grant", TTL=60))["ID"]
        locked = await etcd("lock/lock", name=b"a", lease=lease)
        assert 0 < int(locked["header"]["revision"]) < 2**31
