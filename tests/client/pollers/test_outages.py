"""Workers that die, and a full cluster, with both kinds of client."""

import pytest

from raftcoord.client import extensions
from raftcoord.client.pollers import member, probation
from raftcoord.client.pollers.schedule import Key
from raftcoord.client.pollers.suspects import CrashRecord, id_of
from raftcoord.client.rings import membership
from raftcoord.commands import RingBounds
from raftcoord.errors import LimitReached
from raftcoord.hashring.partitions import partition_of
from tests.client.pollers.helpers import RING, Tenants, members, statuses

KEYS = ["acme", "globex", "initech"]
IDS = {key: id_of(Key(key, key, partition_of(key, 256))) for key in KEYS}


def request(cluster, method, target, body=None):
    with cluster.client() as client:
        return extensions.request(client, method, target, body).value


def join_doomed(cluster, name, announced, suspects=()):
    """Add a worker's member, and return a function that ends it as its death does."""
    request(cluster, "PUT", f"/v1/rings/{RING}", {"partitions": 256, "handoff": True})
    session = request(cluster, "POST", "/v1/sessions", {"ttl": 600})["id"]
    meta = {"poller": {"keys": 0}, "crashes": {"announced": announced, "suspects": suspects}}
    request(cluster, "PUT", f"/v1/rings/{RING}/members/{name}", {"session": session, "meta": meta})
    return lambda: request(cluster, "DELETE", f"/v1/sessions/{session}")


def record(cluster):
    (only,) = members(cluster).values()
    return CrashRecord.of({"meta": only.meta})


def last_meta(cluster):
    """Return the meta with which the last member has left."""

    def read(server):
        rings = server.machine.rings
        return rings.changes.get((RING, rings.get(RING).version)).before.meta

    return cluster.do(read)


@pytest.mark.parametrize("is_witnessed", [True, False])
def test_killer_is_named_and_held_back_until_it_is_due(driver, monkeypatch, is_witnessed):
    deaths = [
        join_doomed(driver.cluster, "a", [IDS["acme"]], [[2, 0, [IDS["acme"]]]]),
        join_doomed(driver.cluster, "b", []),
    ]
    while deaths and not is_witnessed:
        deaths.pop(0)()

    async def scenario(d):
        async with Tenants(d, KEYS).working() as tenants:
            await d.until(lambda: len(members(d.cluster)) == len(deaths) + 1)
            await tenants.lists()
            for die in deaths:
                die()
            await tenants.polls(KEYS[1:], 3)
            await d.until(lambda: statuses(d.cluster)[0]["failing"] == 1)
            error = "key acme: 3 workers in a row have died during its round"
            assert statuses(d.cluster)[0]["error"] == error
            assert statuses(d.cluster)[0]["failing_keys"] == ["acme"]
            assert not tenants.began["acme"]
            tenants.hanging.add("acme")
            later = probation.time() + probation.MAX_DELAY
            monkeypatch.setattr(probation, "time", lambda: later)
            await d.until(lambda: tenants.began["acme"])
            assert record(d.cluster).announced == [IDS["acme"]]
            tenants.hanging.clear()
            await d.until(lambda: statuses(d.cluster) == [{"keys": 3, "failing": 0, "overdue": 0}])
            await d.until(lambda: record(d.cluster) == ([], {}))

    driver.run(scenario)
    assert last_meta(driver.cluster)["crashes"]["announced"] is None, "a stop is no death"


def test_once_polls_even_a_killer_and_marks_its_member(driver):
    join_doomed(driver.cluster, "a", [IDS["acme"]], [[2, 0, [IDS["acme"]]]])()

    async def scenario(d):
        tenants = Tenants(d, KEYS)
        await tenants.work(once=True)
        assert tenants.began == dict.fromkeys(KEYS, 1)

    driver.run(scenario)
    assert last_meta(driver.cluster)["once"] is True


def fill_rings(cluster):
    """Store more than 1 MiB in a ring."""
    with cluster.client() as client:
        for number in range(300):
            path = f"/v1/rings/filler/members/{number}"
            extensions.request(client, "PUT", path, {"weight": 0.01, "meta": {"x": "x" * 4_000}})


def limit_rings(cluster, size):
    request(cluster, "POST", "/v1/budget", {"rings": size})


def test_worker_waits_for_space_to_join_and_to_rejoin_but_polls_without_it(
    driver, monkeypatch, caplog
):
    monkeypatch.setattr(member, "FULL_DELAY", 0.01)
    monkeypatch.setattr(membership, "RETRY_DELAY", 0.01)
    die = join_doomed(driver.cluster, "a", [])
    fill_rings(driver.cluster)
    limit_rings(driver.cluster, "1MiB")

    async def scenario(d):
        with pytest.raises(LimitReached):
            await Tenants(d, KEYS).work(once=True)
        async with Tenants(d, KEYS).working() as tenants:
            await d.until(lambda: caplog.text.count("cannot join its ring") > 1)
            limit_rings(d.cluster, "none")
            await d.until(
                lambda: [it.state for it in members(d.cluster).values()] == 2 * ["active"]
            )
            limit_rings(d.cluster, "1MiB")
            die()
            await tenants.polls(KEYS, 3)
            await d.until(lambda: "cannot update its member" in caplog.text)
            d.cluster.end_sessions()
            await d.until(lambda: "cannot fetch its ranges" in caplog.text)
            limit_rings(d.cluster, "none")
            await tenants.polls(KEYS, 3)

    driver.run(scenario)


def test_limit_that_space_does_not_cure_ends_the_worker(driver, monkeypatch):
    monkeypatch.setattr(RingBounds, "MEMBERS", 1)
    join_doomed(driver.cluster, "a", [])

    async def scenario(d):
        await Tenants(d, KEYS).work()

    with pytest.raises(LimitReached, match="remove one first"):
        driver.run(scenario)
