"""The long-lived objects, each as a program uses it and as the cluster shows it."""

from __future__ import annotations

import itertools
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from datetime import UTC, datetime
from typing import Any

from raftcoord.client import (
    Misused,
    RaftcoordError,
    RevisionForgotten,
    Saga,
    UnknownRing,
)
from raftcoord.contrib.schedules import Claim
from tests.client.harness import drive
from tests.client.lifetimes.world import TTL, World

_numbers = itertools.count(1)


class Row:
    """One object.

    Attributes:
        handle: the program's reference to it, if it has one.
        told: what the object has told the program.
        has_begun: whether the program is inside its block or its function.
    """

    handle: Any = None
    has_begun = False

    def __init__(self, world: World) -> None:
        self.world, self.driver, self.call = world, world.driver, world.driver.call
        self.told: list[object] = []

    async def open(self) -> None:
        """Create the object."""
        raise NotImplementedError

    def block(self) -> AbstractAsyncContextManager[Any]:
        """Return the block in which a program uses the object."""
        return self.driver.inside(self.handle)

    async def wait(self) -> None:
        """Wait as a program in that block does, until it is interrupted."""
        await self.driver.until(lambda: False)

    async def check_works(self) -> None:
        """Assert that the object does its job now, or soon."""
        await self.driver.until(self.is_at_node)

    async def listen(self) -> None:
        """Use the object, so that it can tell the program by an exception."""

    def is_at_node(self) -> bool:
        """Return whether the cluster holds something for the object."""
        return self.world.watches() > 0

    def force(self) -> None:
        """End the object as an operator. For a watch, that means to cut its connection."""
        self.world.cluster.hang_up()

    async def use_in_child(self) -> None:
        """Assert what a forked child gets from the inherited object, and try to end it."""

    def blocking(self, scenario: Any) -> Any:
        """Return a coroutine function as the kind of callback that the client takes."""
        return scenario if self.world.is_async else lambda *args: drive(scenario(*args))


class Grant(Row):
    path = "/v1/locks/x"

    def acquirable(self, **options: Any) -> Any:
        return self.world.client.lock("x", **options)

    async def open(self) -> None:
        self.handle = await self.call(self.acquirable(ttl=TTL, on_lost=self.told.append).acquire())

    def is_at_node(self) -> bool:
        return bool(self.world.request("GET", self.path)["holders"])

    def force(self) -> None:
        self.world.request("DELETE", self.path)

    async def use_in_child(self) -> None:
        assert self.handle.remaining() == 0
        assert await reason_of(self, self.handle.release) == "forked"


class Term(Grant):
    path = "/v1/elections/x"

    def acquirable(self, **options: Any) -> Any:
        return self.world.client.election("x").lead(**options)

    def is_at_node(self) -> bool:
        return self.world.request("GET", self.path)["leader"] is not None


class Loop(Row):
    """A call that runs until its client is closed, in a thread or task of its own."""

    async def main(self, client: Any) -> None:
        raise NotImplementedError

    async def open(self) -> None:
        client = self.world.client

        async def run() -> None:
            try:
                self.told.append(await self.main(client))
            except RaftcoordError as error:
                self.told.append(error)

        self.handle = self.driver.spawn(run)
        await self.driver.until(lambda: self.has_begun)


class Run(Loop, Term):
    """`election.run` with a function that guards its writes with the term."""

    async def main(self, client: Any) -> None:
        terms = []

        async def work(term: Any) -> None:
            self.told += terms[-1:]
            terms.append(term.token)
            self.has_begun = True
            while True:
                await self.call(client.keys.add("writes", guards=term))
                await self.driver.pause()

        await self.call(client.election("x").run(self.blocking(work), ttl=TTL))

    async def check_works(self) -> None:
        keys = self.world.operator.keys
        before = keys.get("writes")
        await self.driver.until(lambda: keys.get("writes") != before)

    async def use_in_child(self) -> None:
        """The thread or task does not exist in the child."""


class EphemeralKey(Row):
    async def open(self) -> None:
        keys = self.world.client.keys
        await self.call(keys.put("x", 1, ephemeral=True, ttl=TTL, on_lost=self.told.append))

    def block(self) -> AbstractAsyncContextManager[Any]:
        return nullcontext()

    def is_at_node(self) -> bool:
        return self.world.operator.keys.entry("x") is not None

    def force(self) -> None:
        self.world.request("DELETE", f"/v1/sessions/{self.world.operator.keys.entry('x').session}")


class Member(Row):
    async def open(self) -> None:
        ring = self.world.client.ring("r")
        self.handle = await self.call(ring.join("x", ttl=TTL, on_lost=lambda: self.told.append(1)))

    def is_at_node(self) -> bool:
        with suppress(UnknownRing):
            return bool(self.world.request("GET", "/v1/rings/r")["members"])
        return False

    def force(self) -> None:
        self.world.request("DELETE", "/v1/rings/r/members/x")

    async def use_in_child(self) -> None:
        assert await reason_of(self, self.handle.leave) == "forked"


class RingCache(Row):
    async def open(self) -> None:
        self.handle = self.world.client.ring("r")
        await self.call(self.handle.members())

    def block(self) -> AbstractAsyncContextManager[Any]:
        return nullcontext()

    async def check_works(self) -> None:
        name = f"m{next(_numbers)}"
        self.world.request("PUT", f"/v1/rings/r/members/{name}", {})
        ring = self.handle or self.world.client.ring("r")
        while name not in await self.call(ring.members()):
            await self.driver.pause()

    async def listen(self) -> None:
        try:
            await self.call(self.handle.members())
        except Misused as error:
            self.told.append(error)

    async def use_in_child(self) -> None:
        await self.check_works()


class Mirror(Row):
    on_change: Any = None

    async def open(self) -> None:
        self.handle = await self.call(self.world.client.keys.mirror("x", on_change=self.on_change))

    async def check_works(self) -> None:
        value = next(_numbers)
        self.world.operator.keys.put("x", value)
        await self.driver.until(lambda: self.shows(value))

    def shows(self, value: int) -> bool:
        return self.handle == {"x": value} and not self.handle.is_stale

    async def listen(self) -> None:
        if self.handle is not None and self.handle.is_stale:
            self.told.append("is_stale")

    async def use_in_child(self) -> None:
        value = next(_numbers)
        self.world.operator.keys.put("x", value)
        assert self.handle["x"] == value, "the first read must not show the parent's copy"
        await self.check_works()
        await self.call(self.handle.close())


class MirrorWithCallback(Mirror):
    async def open(self) -> None:
        self.changes: list[Any] = []
        self.on_change = self.changes.extend
        await super().open()

    def shows(self, value: int) -> bool:
        return any(change.value == value for change in self.changes)


class Watch(Row):
    def watch(self) -> Any:
        return self.world.client.watch("elections/")

    async def open(self) -> None:
        self.handle = await self.call(self.watch().ready())

    async def read(self) -> Any:
        return await anext(self.handle) if self.world.is_async else next(self.handle)

    async def wait(self) -> None:
        await self.read()

    def publish(self, value: int) -> None:
        self.world.operator.election("x").lead(value=value).acquire().release()

    async def next_value(self) -> Any:
        change = await self.read()
        if change.kind == "resync":
            self.told.append(change)
        return change.data.get("value")

    async def check_works(self) -> None:
        # A change that comes before a resync is only a part of the state that the resync reports.
        await self.driver.until(self.is_at_node)
        self.publish(value := next(_numbers))
        while await self.next_value() != value:
            pass

    async def listen(self) -> None:
        try:
            while self.handle is not None:
                await self.read()
        except Misused as error:
            self.told.append(error)

    async def use_in_child(self) -> None:
        assert await reason_of(self, self.read) == "forked"
        await self.call(self.handle.close())


class ElectionWatch(Watch):
    def watch(self) -> Any:
        return self.world.client.election("x").watch()


class KeyWatch(Watch):
    def watch(self) -> Any:
        return self.world.client.keys.watch("x")

    def publish(self, value: int) -> None:
        self.world.operator.keys.put("x", value)

    async def next_value(self) -> Any:
        try:
            return (await self.read()).value
        except RevisionForgotten as error:
            self.told.append(error)
        return None


class SagaWorker(Loop):
    """`Saga.work`, in a step that lasts until the event is over."""

    def leave_saga(self) -> Any:
        def fail(message: Any) -> None:
            raise OSError

        saga = Saga("s", timeout=100 * TTL)
        saga.step(fail, name="step")
        return saga.run(self.world.operator, wait=0)

    async def main(self, client: Any) -> None:
        async def step(message: Any) -> None:
            self.has_begun = True
            await self.driver.until(self.world.event_is_over.is_set)

        saga = Saga("s", ttl=TTL)
        saga.step(self.blocking(step), name="step")
        await self.call(saga.work(client))

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.first = self.leave_saga()

    async def check_works(self) -> None:
        self.leave_saga()
        await self.driver.until(lambda: not self.unfinished())

    def unfinished(self) -> list[Any]:
        return self.world.request("GET", "/v1/transactions?state=open")["transactions"]

    def is_at_node(self) -> bool:
        return bool(self.world.request("GET", "/v1/locks")["locks"])

    def force(self) -> None:
        self.world.request("DELETE", f"/v1/locks/steps%2Fs%2F{self.first.id}")


class ScheduledJob(Row):
    """The claims of a scheduler, whose thread keeps the client. It holds no lease at the nodes.

    tests/contrib/schedules/cases.py has the real schedulers.
    """

    key = "schedules/shop/x"

    async def open(self) -> None:
        self.client = self.world.client
        await self.check_works()

    def block(self) -> AbstractAsyncContextManager[Any]:
        return nullcontext()

    async def check_works(self) -> None:
        now = datetime.now(UTC)
        claims = [Claim(client, self.key) for client in (self.client, self.world.operator)]
        for claim in claims:
            claim.read(now)
        assert [claim.write(now) for claim in claims] == [True, False]

    async def listen(self) -> None:
        try:
            await self.check_works()
        except Misused as error:
            self.told.append(error)

    def is_at_node(self) -> bool:
        return not self.told  # the key outlives the scheduler by design

    def force(self) -> None:
        self.world.operator.keys.delete(self.key)

    async def use_in_child(self) -> None:
        await self.check_works()


async def reason_of(row: Row, call: Any) -> str | None:
    """Return the reason of the Misused error that a call raises."""
    try:
        await row.call(call())
    except Misused as error:
        return str(error.fields["reason"])
    return None
