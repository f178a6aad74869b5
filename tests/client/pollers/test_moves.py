"""Keys that move between workers, with both kinds of client."""

from urllib.parse import quote

import pytest

from raftcoord.client import GuardFailed, Misused
from raftcoord.client.pollers import member
from tests.client.pollers.helpers import RING, Tenants, members, statuses

KEYS = range(40)


def is_divided(cluster, workers, keys=KEYS):
    counts = [status["keys"] for status in statuses(cluster)]
    return len(counts) == workers and all(counts) and sum(counts) == len(keys)


def test_workers_divide_the_keys_and_take_them_back_with_higher_tokens(driver):
    async def scenario(d):
        async with Tenants(d, KEYS).working() as first:
            await first.polls(KEYS)
            tokens = {key: this.token for key, this in first.rounds.items()}
            async with Tenants(d, KEYS).working() as second:
                await d.until(lambda: second.began and is_divided(d.cluster, 2))
                before = first.began.copy()
                await second.polls(list(second.began), 5)
                kept = set(KEYS) - set(second.began)
                await first.polls(kept, 2)
                assert set(first.began - before) == kept
            await first.polls(KEYS, 2)
            for key, moved in second.rounds.items():
                assert tokens[key] < moved.token < first.rounds[key].token

    driver.run(scenario)


def test_key_moves_only_after_its_running_round(driver):
    async def scenario(d):
        first = Tenants(d, KEYS)
        first.hanging.update(KEYS)
        async with first.working(concurrency=len(KEYS)):
            await d.until(lambda: len(first.running) == len(KEYS))
            async with Tenants(d, KEYS).working() as second:
                await d.until(lambda: len(members(d.cluster)) == 2)
                await second.lists(20)
                assert not second.began
                first.hanging.clear()
                await d.until(lambda: second.began)

    driver.run(scenario)


def test_stop_waits_for_a_round_while_the_other_keys_go_on(driver, monkeypatch, caplog):
    monkeypatch.setattr(member, "WARN_AFTER", 0.01)

    async def scenario(d):
        async with Tenants(d, KEYS).working() as first:
            await first.polls(KEYS, 2)
            first.hanging.add(0)
            await d.until(lambda: 0 in first.running)
            await first.polls([1], 3)
            first.stop.set()
            async with Tenants(d, KEYS).working() as second:
                await second.lists(20)
                goal = first.began[1] + 5
                await d.until(lambda: first.began[1] + second.began[1] > goal)
                await d.until(lambda: "until the round of key 0 has ended" in caplog.text)
                assert (first.has_returned, second.began[0]) == (False, 0)
                first.hanging.clear()
                await second.polls(KEYS)
                await d.until(lambda: first.has_returned)

    driver.run(scenario)


def test_worker_that_cannot_list_takes_no_keys(driver):
    async def scenario(d):
        async with (
            Tenants(d, KEYS).working() as first,
            Tenants(d, OSError("no such table")).working() as second,
        ):
            await d.until(lambda: [each["keys"] for each in statuses(d.cluster)] == [0, len(KEYS)])
            await d.until(lambda: "no such table" in statuses(d.cluster)[0].get("error", ""))
            await first.polls(KEYS, 3)
            second.keys = KEYS
            await d.until(lambda: is_divided(d.cluster, 2))

    driver.run(scenario)


def test_worker_joins_again_after_its_session_has_ended(driver, monkeypatch):
    """A thread that hangs meanwhile neither prevents that, nor gets a second round."""
    monkeypatch.setattr(member, "LOST_WAIT", 0.01)

    async def scenario(d):
        tenants = Tenants(d, ["a", "b"], is_plain=True)
        tenants.hanging.add("a")
        async with tenants.working():
            await d.until(lambda: len(tenants.rounds) == 2)
            token = tenants.rounds["b"].token
            d.cluster.end_sessions()
            await d.until(lambda: tenants.rounds["b"].token > token)
            assert tenants.began["a"] == 1
            tenants.hanging.clear()
            await d.until(lambda: tenants.rounds["a"].token > token)

    driver.run(scenario)


def test_removal_by_an_operator_ends_the_worker_with_an_error(driver):
    async def scenario(d):
        async with Tenants(d, KEYS).working() as tenants:
            await tenants.polls(KEYS)
            (name,) = members(d.cluster)
            d.request_as_operator("DELETE", f"/v1/rings/{RING}/members/{quote(name, safe='')}")
            await d.until(lambda: tenants.has_returned)

    with pytest.raises(Misused, match="restart the worker"):
        driver.run(scenario)


def test_closing_the_client_ends_the_worker(driver):
    async def scenario(d):
        async with Tenants(d, KEYS).working() as tenants:
            await tenants.polls(KEYS)
            await d.call(d.client.close())
            await d.until(lambda: tenants.has_returned)
            assert not members(d.cluster)

    driver.run(scenario)


def test_ring_of_another_program_is_left_alone(driver):
    async def scenario(d):
        with pytest.raises(Misused, match="is not that of a Poller"):
            await Tenants(d, KEYS).work(once=True)

    with driver.cluster.client() as other:
        version = other.ring(RING).configure(partitions=["acme"], handoff=True)
        driver.run(scenario)
        assert other.ring(RING).configure(partitions=["acme"], handoff=True) == version


def test_worker_ends_if_it_meets_another_ring_when_it_joins_again(driver, monkeypatch):
    async def scenario(d):
        async with Tenants(d, KEYS).working() as tenants:
            await tenants.polls(KEYS)
            monkeypatch.setitem(member._SETTINGS, "partitions", 3)
            d.cluster.end_sessions()
            await d.until(lambda: tenants.has_returned)

    with pytest.raises(Misused, match="is not that of a Poller"):
        driver.run(scenario)


def test_worker_takes_keys_over_while_its_own_handover_waits(driver):
    """A deployment starts a third worker, and stops the second."""

    def polled_by(tenants):
        return {key for key in keys if tenants.began[key]}

    keys = range(200)

    async def scenario(d):
        first, second, third = (Tenants(d, keys, pause=0.1) for _ in range(3))
        async with second.working():
            await second.polls(keys)
            first.hanging.update(keys)
            async with first.working(concurrency=len(keys)):
                await d.until(lambda: first.began and is_divided(d.cluster, 2, keys))
                await d.until(
                    lambda: len(first.running) in [s["keys"] for s in statuses(d.cluster)]
                )
                await second.lists(20)
                hanging = set(first.running)
                first.hanging.intersection_update(hanging)
                async with third.working():
                    await d.until(lambda: third.began)
                    second.stop.set()
                    await d.until(lambda: polled_by(first) | polled_by(third) == set(keys))
                    assert hanging.isdisjoint(polled_by(third))
                    first.hanging.clear()
                    await d.until(lambda: hanging & polled_by(third))

    driver.run(scenario)


def test_round_guards_a_write_while_it_runs_and_has_its_key(driver):
    async def scenario(d):
        async def save(tenants):
            await d.call(d.client.keys.put("cursor", 1, guards=[tenants.rounds["a"]]))

        first = Tenants(d, ["a"], is_plain=True)
        first.hanging.add("a")
        async with first.working():
            await d.until(lambda: first.rounds)
            first.stop.set()
            await save(first)
            d.cluster.end_sessions()
            with pytest.raises(GuardFailed):
                await save(first)
        with pytest.raises(Misused, match="has ended"):
            await save(first)

    driver.run(scenario)
