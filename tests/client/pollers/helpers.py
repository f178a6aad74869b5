"""A poller that records its rounds, and ways to run it with both kinds of client."""

import asyncio
import threading
from collections import Counter
from contextlib import asynccontextmanager, suppress
from copy import copy

from raftcoord import AsyncClient, Poller

RING = "tenants"


class Tenants:
    """A poller of `keys`, whose functions are coroutines for an `AsyncClient`.

    Attributes:
        keys: a list, or an exception for the listing to raise.
        failing: keys whose rounds raise.
        hanging: keys whose rounds wait until they are removed from this set.
    """

    def __init__(self, driver, keys, *, is_plain=False, **options):
        self.driver, self.keys = driver, keys
        self.failing, self.hanging, self.running = set(), set(), set()
        self.began, self.rounds, self.listings = Counter(), {}, 0
        self.poller = Poller(RING, **{"pause": 0.01, "refresh": 0.01} | options)
        is_async = isinstance(driver.client, AsyncClient) and not is_plain
        self.poller.keys(self._async_list if is_async else self._list)
        self.poller.poll(self._async_poll if is_async else self._poll)

    def _list(self):
        keys = self.keys
        self.listings += 1
        if isinstance(keys, Exception):
            raise copy(keys)
        return keys

    async def _async_list(self):
        return self._list()

    def _steps(self, this):
        self.running.add(this.key)
        self.rounds[this.key] = this
        self.began[this.key] += 1
        try:
            while this.key in self.hanging:
                yield 0.002
            if this.key in self.failing:
                raise ConnectionError("https://me:secret@api/feed?key=secret is down")
        finally:
            self.running.discard(this.key)

    def _poll(self, this):
        for pause in self._steps(this):
            threading.Event().wait(pause)

    async def _async_poll(self, this):
        steps = self._steps(this)
        try:
            for pause in steps:
                await asyncio.sleep(pause)
        finally:
            steps.close()

    async def work(self, **options):
        await self.driver.call(self.poller.work(self.driver.client, **options))

    @asynccontextmanager
    async def working(self, **options):
        """Run a worker during the block. Afterwards, end its rounds and raise its error."""
        is_async = isinstance(self.driver.client, AsyncClient)
        self.stop = asyncio.Event() if is_async else threading.Event()
        self.has_returned = False

        async def work():
            try:
                await self.work(stop=self.stop, **options)
            finally:
                self.has_returned = True

        job = self.driver.spawn(work)
        try:
            yield self
        finally:
            self.hanging.clear()
            self.stop.set()
            await self.driver.join(job)

    async def polls(self, keys, times=1):
        """Wait until each of the keys has begun so many further rounds."""
        goals = {key: self.began[key] + times for key in keys}
        await self.driver.until(lambda: all(self.began[key] >= goals[key] for key in goals))

    async def lists(self, times=2):
        goal = self.listings + times
        await self.driver.until(lambda: self.listings >= goal)


def members(cluster):
    with suppress(KeyError):  # the ring does not exist yet
        return cluster.do(lambda server: server.machine.rings.current_members(RING))
    return {}


def statuses(cluster):
    """Return what each worker has published, ordered by the number of its keys."""
    found = [member.meta["poller"] for member in members(cluster).values()]
    return sorted(found, key=lambda status: status["keys"])
