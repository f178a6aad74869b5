"""The watch of an election, next to elections whose names begin with its name."""

from tests.client.harness import next_change
from tests.client.transport.helpers import found_cluster

OTHERS = ("shard-10", "shard-1/a")


def test_watch_reports_only_its_own_election(driver):
    async def scenario(driver):
        watch = driver.client.election("shard-1").watch()
        await driver.call(watch.ready())
        for name in (*OTHERS, "shard-1"):
            async with driver.inside(driver.client.election(name).lead()):
                pass
        changes = [await next_change(driver, watch) for _ in range(2)]
        assert [(change.kind, change.path) for change in changes] == [
            ("election.elected", "elections/shard-1"),
            ("election.vacant", "elections/shard-1"),
        ]
        await driver.call(watch.close())

    driver.run(scenario)


def test_resync_lists_only_its_own_election(driver):
    async def scenario(driver):
        for name in (*OTHERS, "shard-1"):
            async with driver.inside(driver.client.election(name).lead(value=name)):
                pass
        watch = driver.client.election("shard-1").watch()
        await driver.call(watch.ready())
        driver.cluster.do(lambda server: found_cluster(server, "test-2"))
        driver.cluster.hang_up()
        change = await next_change(driver, watch)
        assert (change.kind, change.data["complete"]) == ("resync", True)
        assert [each["name"] for each in change.data["state"]["elections"]] == ["shard-1"]
        await driver.call(watch.close())

    driver.run(scenario)
