"""What a relay sends: queued runs, and the list of the commits that may have parts."""

from raftcoord.commands import TransactionBounds
from raftcoord.shared.saga_hooks import ON_COMMIT
from tests.server.harness import raise_level
from tests.server.saga_runs.helpers import PREFIX, Cluster, in_cluster

RUN = {"participants": ["a", "b"], "timeout": 1, "ask": "in_order", "key": f"{PREFIX}1"}


@in_cluster()
async def test_queued_run_has_its_whole_timeout_at_its_claim(cluster: Cluster) -> None:
    number = (await cluster.post("/v1/runs", RUN | {"queued": True}))["id"]
    await cluster.sleep(2)
    view = await cluster.request("GET", f"/v1/transactions/{number}")
    assert (view["state"], view["queued"], "expires_in" in view) == ("open", True, False)
    view = (await cluster.claim())["transaction"]
    assert (view["expires_in"], "queued" in view) == (1, False)


@in_cluster(level=9)
async def test_queued_is_ignored_during_an_upgrade(cluster: Cluster) -> None:
    number = (await cluster.post("/v1/runs", RUN | {"queued": True}))["id"]
    view = await cluster.request("GET", f"/v1/transactions/{number}")
    assert (view["expires_in"], "queued" in view) == (1, False)


@in_cluster(level=9)
async def test_remember_is_ignored_during_an_upgrade(cluster: Cluster) -> None:
    number = (await cluster.post("/v1/runs", RUN | {"remember": True}))["id"]
    assert cluster.machine.transactions.table[number].retention == 3_600_000


@in_cluster(level=9)
async def test_node_that_is_behind_learns_the_level_before_a_begin(cluster: Cluster) -> None:
    def catch_up(done) -> None:
        raise_level(cluster.server)
        read_barrier(done)

    read_barrier, cluster.node.read_barrier = cluster.node.read_barrier, catch_up
    number = (await cluster.post("/v1/runs", RUN | {"queued": True, "remember": True}))["id"]
    record = cluster.machine.transactions.table[number]
    assert (record.is_queued, record.retention) == (True, TransactionBounds.REMEMBERED)


@in_cluster()
async def test_list_with_parts_omits_runs_that_wait_for_a_hook(cluster: Cluster) -> None:
    await cluster.begin(participants=["a", f"{ON_COMMIT}ship"])
    await cluster.step(await cluster.claim(), "a")
    body = {"participants": ["db"], "timeout": 60, "decide": "auto", "votes": {"db": "commit"}}
    transfer = (await cluster.post("/v1/transactions", body))["id"]
    for query, count in (("", 2), ("&parts=true", 1)):
        page = await cluster.request("GET", f"/v1/transactions?state=committed{query}")
        assert (len(page["transactions"]), page["transactions"][-1]["id"]) == (count, transfer)
