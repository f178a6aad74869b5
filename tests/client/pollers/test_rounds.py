"""The listings and rounds of one worker, with both kinds of client."""

import asyncio
import contextvars
import logging
import sys
import threading
import uuid
from contextlib import contextmanager, suppress

import pytest

from raftcoord import Poller
from raftcoord.client.pollers import member, schedule, worker
from raftcoord.client.work.adapters import BlockingAdapter
from tests.client.harness import AsyncDriver
from tests.client.pollers.helpers import RING, Tenants, members, statuses

ID = uuid.UUID(int=7)


def errors(caplog):
    return [record for record in caplog.records if record.levelno >= logging.ERROR]


@pytest.mark.parametrize("is_plain", [False, True])
def test_once_polls_each_key_once_and_leaves(driver, is_plain):
    async def scenario(d):
        tenants = Tenants(d, ["acme", 7, ID, "acme", *range(100, 400)], is_plain=is_plain)
        tenants.failing.add(7)
        await tenants.work(once=True)
        assert tenants.began == dict.fromkeys(tenants.keys, 1)
        assert (str(tenants.rounds[ID]), tenants.rounds[7].ring) == (str(ID), RING)
        assert not members(d.cluster)

    driver.run(scenario)


def test_once_accepts_an_empty_list_and_raises_a_failed_listing(driver):
    async def scenario(d):
        await Tenants(d, []).work(once=True)
        with pytest.raises(OSError, match="down"):
            await Tenants(d, OSError("down")).work(once=True)
        with pytest.raises(TypeError, match=r"the tuple \('acme',\)"):
            await Tenants(d, [("acme",)]).work(once=True)

    driver.run(scenario)


def test_keys_may_be_yielded_or_omitted(driver):
    async def yielding():
        yield "b"

    async def scenario(d):
        seen = []
        listings = [None, lambda: (key for key in "a")]
        for listing in listings + [yielding] * isinstance(d, AsyncDriver):
            pollers = Poller(RING, pause=1)
            pollers.poll(lambda this: seen.append(this.key))
            if listing:
                pollers.keys(listing)
            await d.call(pollers.work(d.client, once=True))
        assert seen == [RING, "a", "b"][: 2 + isinstance(d, AsyncDriver)]

    driver.run(scenario)


def test_worker_follows_the_list(driver):
    async def scenario(d):
        async with Tenants(d, []).working() as tenants:
            tenants.keys = ["a", "b"]
            await tenants.polls("ab", 3)
            tenants.keys = ["b", "c"]
            await tenants.lists()
            await tenants.polls("bc", 2)
            before = tenants.began["a"]
            await tenants.polls("bc", 5)
            assert tenants.began["a"] == before

    driver.run(scenario)


@pytest.mark.parametrize(
    ("listed", "error"),
    [(OSError("down"), "listing: OSError: down"), (["a", None], "the NoneType None")],
)
def test_failed_listing_keeps_the_last_list_and_is_published(driver, caplog, listed, error):
    async def scenario(d):
        async with Tenants(d, ["a", "b"]).working() as tenants:
            await tenants.polls("ab")
            tenants.keys = listed
            await d.until(lambda: statuses(d.cluster)[0].get("listing_fails"))
            assert error in statuses(d.cluster)[0]["error"]
            await tenants.lists(5)
            await tenants.polls("ab", 3)
            tenants.keys = ["a"]
            await d.until(lambda: statuses(d.cluster) == [{"keys": 1, "failing": 0, "overdue": 0}])

    driver.run(scenario)
    assert sum(record.exc_info is not None for record in errors(caplog)) == 1


def test_status_has_no_password_or_query_of_a_url(driver):
    key = f"imap://user:{'p@ss/' * 20}@host/inbox?token=a@b"

    async def scenario(d):
        tenants = Tenants(d, [key])
        tenants.failing.add(key)
        async with tenants.working():
            await d.until(lambda: any(status["failing"] for status in statuses(d.cluster)))
            (status,) = statuses(d.cluster)
            assert "failing_keys" not in status
            assert status["error"].startswith("key imap://***@host/inbox?: ")
            assert not any(secret in status["error"] for secret in ("p@", "ss/", "token"))

    driver.run(scenario)


def test_status_names_the_first_failing_keys(driver, monkeypatch):
    monkeypatch.setattr(member, "MAX_FAILING_KEYS", 2)
    monkeypatch.setattr(member, "STATUS_INTERVAL", 0.1)

    async def scenario(d):
        tenants = Tenants(d, [*"dcba"])
        tenants.failing.update("bcd")
        async with tenants.working():
            await d.until(lambda: [status["failing"] for status in statuses(d.cluster)] == [3])
            assert statuses(d.cluster)[0]["failing_keys"] == ["b", "c"]

    driver.run(scenario)


def test_status_hides_a_very_long_password():
    assert member.published_key(f"https://user:{'s' * 2000}@host/feed") == "https://***@host/feed"


def test_hanging_and_failing_keys_delay_no_other(driver, caplog):
    async def scenario(d):
        tenants = Tenants(d, range(203))
        tenants.hanging.add(200)
        tenants.failing.update(range(200))
        async with tenants.working(concurrency=2):
            await tenants.polls([201, 202], 10)
            assert tenants.began[200] == 1
            await d.until(lambda: statuses(d.cluster)[0]["failing"] == 200)
            assert statuses(d.cluster)[0]["error"].endswith("Error: https://***@api/feed? is down")

    driver.run(scenario)
    assert sum(record.exc_info is not None for record in errors(caplog)) == 1


def test_status_is_published_at_a_bounded_rate(driver, monkeypatch):
    monkeypatch.setattr(member, "STATUS_INTERVAL", 3_600)

    async def scenario(d):
        async with Tenants(d, ["a"]).working() as tenants:
            await d.until(lambda: [each["keys"] for each in statuses(d.cluster)] == [1])
            for count in range(2, 10):
                tenants.keys = ["a", *range(count)]
                await tenants.polls(tenants.keys, 2)
            assert statuses(d.cluster)[0]["keys"] == 1

    driver.run(scenario)


def test_healthy_rounds_write_nothing_to_the_cluster(driver):
    def version(server):
        return server.machine.rings.get(RING).version

    async def scenario(d):
        async with Tenants(d, range(20)).working() as tenants:
            await d.until(lambda: [each["keys"] for each in statuses(d.cluster)] == [20])
            before = d.cluster.do(version)
            await tenants.polls(range(20), 10)
            assert d.cluster.do(version) == before

    driver.run(scenario)


def test_overdue_thread_is_reported_and_gets_no_second_round(driver, caplog):
    async def scenario(d):
        tenants = Tenants(d, ["a", "b"], is_plain=True, timeout=0.05)
        tenants.hanging.add("a")
        async with tenants.working(concurrency=1):
            await d.until(lambda: "key a of poller tenants failed" in caplog.text)
            await d.until(lambda: any(each["overdue"] for each in statuses(d.cluster)))
            await tenants.polls("b", 5)
            assert tenants.began["a"] == 1
            tenants.keys = OSError("the pool is empty")
            await d.until(lambda: "the pool is empty" in statuses(d.cluster)[0].get("error", ""))
            assert statuses(d.cluster)[0]["error"].startswith("rounds that do not return")
            tenants.stop.set()
            await d.until(lambda: tenants.has_returned)
            assert tenants.running == {"a"}

    driver.run(scenario)
    assert "its round has exceeded the timeout of 0.05 s" in caplog.text


def test_overdue_coroutine_is_cancelled_and_retried(cluster, monkeypatch, caplog):
    monkeypatch.setattr(schedule, "MIN_BACKOFF", 0.01)

    async def scenario(d):
        tenants = Tenants(d, ["a"], timeout=0.05)
        tenants.hanging.add("a")
        async with tenants.working():
            await tenants.polls("a", 3)

    AsyncDriver(cluster).run(scenario)
    assert "the call has exceeded the timeout of 0.05 s" in caplog.text


def test_worker_lists_and_stops_although_a_key_is_always_due(driver, monkeypatch):
    """On a busy machine, a whole round can pass while the worker starts a thread."""

    def spawn_slowly(adapter, coroutine, following=None):
        job = spawn(adapter, coroutine)
        job.result()
        return job

    spawn = BlockingAdapter.spawn
    monkeypatch.setattr(BlockingAdapter, "spawn", spawn_slowly)

    async def scenario(d):
        async with Tenants(d, ["a"], pause=0).working() as tenants:
            await tenants.polls(["a"])
            tenants.keys = ["a", "b"]
            await tenants.polls(["b"])
        assert tenants.has_returned

    driver.run(scenario)


def test_hanging_listing_is_reported_and_stops_no_round(driver, monkeypatch):
    monkeypatch.setattr(worker, "CANCEL_GRACE", 0.01)
    may_list, may_end = threading.Semaphore(0), threading.Event()

    class Keys:
        def __iter__(self):
            while not (may_list.acquire(timeout=0.01) or may_end.is_set()):
                pass
            return iter("a")

    async def scenario(d):
        async with Tenants(d, Keys(), is_plain=True, timeout=0.05).working() as tenants:
            await d.until(lambda: any("listing_fails" in each for each in statuses(d.cluster)))
            assert "the listing has exceeded" in statuses(d.cluster)[0]["error"]
            may_list.release()
            await tenants.polls("a", 20)
            assert tenants.listings == 2

    try:
        driver.run(scenario)
    finally:
        may_end.set()


@pytest.mark.parametrize("is_plain", [False, True])
def test_sys_exit_fails_only_its_round(driver, caplog, is_plain):
    async def exiting(this):
        sys.exit(3)

    async def scenario(d):
        pollers = Poller(RING, pause=1)
        is_awaited = isinstance(d, AsyncDriver) and not is_plain
        pollers.poll(exiting if is_awaited else lambda this: sys.exit(3))
        await d.call(pollers.work(d.client, once=True))

    driver.run(scenario)
    assert "the function has called sys.exit(3)" in caplog.text


def test_no_context_passes_from_one_key_to_the_next(driver):
    current, local, seen = contextvars.ContextVar("current"), threading.local(), []

    def poll(this):
        seen.append((current.get(None), vars(local).get("key")))
        current.set(this.key)
        local.key = this.key

    async def scenario(d):
        pollers = Poller(RING, pause=1)
        pollers.keys(lambda: range(5))
        pollers.poll(poll)
        await d.call(pollers.work(d.client, once=True, concurrency=1))

    driver.run(scenario)
    assert seen == 5 * [(None, None)]


def test_around_sees_a_failure_but_cannot_swallow_it(driver):
    seen = set()

    @contextmanager
    def around(this):
        with suppress(Exception):
            try:
                yield
            finally:
                seen.add((this.key, type(sys.exception())))

    async def scenario(d):
        tenants = Tenants(d, ["a", "b"], around=around)
        tenants.failing.add("a")
        async with tenants.working():
            await d.until(lambda: any(each["failing"] for each in statuses(d.cluster)))
            await tenants.polls("b", 2)

    driver.run(scenario)
    assert seen == {("a", ConnectionError), ("b", type(None))}


def test_around_cannot_swallow_a_cancellation(cluster):
    async def scenario(d):
        jobs = []

        def around(this):
            jobs.append(asyncio.current_task())
            return suppress(BaseException)

        tenants = Tenants(d, ["a"], around=around)
        tenants.hanging.add("a")
        task = asyncio.create_task(tenants.work())
        await d.until(lambda: tenants.running)
        task.cancel()
        await asyncio.wait([task])
        assert [job.cancelled() for job in jobs] == [True]

    AsyncDriver(cluster).run(scenario)


def test_cancellation_interrupts_the_rounds_and_leaves(cluster):
    async def scenario(d):
        tenants = Tenants(d, ["a", "b"])
        tenants.hanging.update("ab")
        task = asyncio.create_task(tenants.work())
        await d.until(lambda: len(tenants.running) == 2)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert not tenants.running
        assert not members(cluster)

    AsyncDriver(cluster).run(scenario)


def test_stop_iteration_fails_its_round(driver, caplog):
    async def scenario(d):
        pollers = Poller(RING, pause=1)
        pollers.poll(lambda this: next(iter(())))
        await d.call(pollers.work(d.client, once=True))

    driver.run(scenario)
    assert "raised StopIteration" in caplog.text
