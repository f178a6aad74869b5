"""A member keeps the fields that an operator has changed."""

import pytest

from raftcoord.client import Misused
from raftcoord.client.rings.records import MemberRecord
from tests.client.members.scenes import SlowCallback, listed, serves_none, sole_owner
from tests.client.transport.helpers import found_cluster

CHANGES = {"state": "draining", "weight": 3.0, "meta": {"by": ["operator"]}}


def change_as_operator(cluster, **changes):
    """Change the member `old` as the console does. Return its new record."""
    record = listed(cluster)["old"] | changes
    body = {name: value for name, value in record.items() if name != "id"}
    with cluster.client() as operator:
        operator._core.request("PUT", "/v1/rings/r/members/old", body)
    return record


async def assert_rejoins_with(driver, record):
    def has_rejoined():
        return listed(driver.cluster).get("old", record)["session"] != record["session"]

    await driver.until(has_rejoined)
    assert listed(driver.cluster)["old"] | {"session": record["session"]} == record


def miss_changes(monkeypatch):
    """Keep members from seeing changes as they happen, as a stall does."""
    monkeypatch.setattr(MemberRecord, "adopt_cached", lambda record: None, raising=False)


@pytest.mark.parametrize("other_changes", [0, 1, 9])
def test_member_recovers_the_changes_that_it_missed_before_its_session_ended(
    driver, elsewhere, monkeypatch, other_changes
):
    def change_ring():
        for number in range(other_changes):
            elsewhere.configure(handoff=True, replicas=2 + number)

    async def scenario(driver):
        flush = SlowCallback(driver)  # delays the rejoin
        await sole_owner(driver, zone="z", on_revoked=flush.function)
        change_as_operator(driver.cluster, weight=2.0)
        change_ring()
        record = change_as_operator(driver.cluster, **CHANGES)
        driver.cluster.end_sessions()
        change_ring()
        flush.finish.set()
        await assert_rejoins_with(driver, record)

    miss_changes(monkeypatch)
    driver.run(scenario)


def test_member_keeps_changes_if_the_cluster_kept_the_session_that_it_gave_up(driver, monkeypatch):
    async def scenario(driver):
        member = await sole_owner(driver, zone="z")
        record = change_as_operator(driver.cluster, **CHANGES)
        member._membership._lease.end("no renewal was answered")
        await assert_rejoins_with(driver, record)

    miss_changes(monkeypatch)
    driver.run(scenario)


def test_member_keeps_changes_across_a_restore_that_drops_the_history(driver):
    async def scenario(driver):
        member = await sole_owner(driver, ttl=2)
        record = change_as_operator(driver.cluster, **CHANGES)
        await driver.until(lambda: serves_none(member))
        driver.cluster.do(lambda server: found_cluster(server, "test-2"))
        driver.cluster.hang_up()
        await assert_rejoins_with(driver, record)

    driver.run(scenario)


def test_update_changes_only_the_given_fields(driver, monkeypatch):
    async def scenario(driver):
        member = await sole_owner(driver, zone="z")
        record = change_as_operator(driver.cluster, **CHANGES)
        await driver.call(member.update(address="a:1", zone=None))
        del record["zone"]
        assert listed(driver.cluster)["old"] == record | {"address": "a:1"}

    miss_changes(monkeypatch)
    driver.run(scenario)


def test_reactivation_by_an_operator_ends_a_drain_and_outlasts_the_session(driver):
    async def scenario(driver):
        flush = SlowCallback(driver)
        member = await sole_owner(driver, on_revoked=flush.function)
        draining = driver.spawn(lambda: driver.call(member.drain()))
        await flush.started()
        await driver.until(lambda: bool(member._membership._drains))
        record = change_as_operator(driver.cluster, state="active")
        ring = driver.client.ring("r")
        while (await driver.call(ring.members()))["old"]["state"] != "active":
            await driver.pause()
        flush.finish.set()
        with pytest.raises(Misused, match="set to active"):
            await driver.join(draining)
        driver.cluster.end_sessions()
        await assert_rejoins_with(driver, record)

    driver.run(scenario)
