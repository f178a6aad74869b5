"""Programs that write keys, and that follow keys and locks."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from operator import itemgetter
from typing import TYPE_CHECKING, cast

from chaos.simulation.cluster import allowances
from chaos.simulation.judges.base import CLIENT_CALLS, CLIENT_FOLLOWERS, CLIENT_LEFTOVERS
from chaos.simulation.programs.program import Program
from raftcoord.client import Unavailable
from raftcoord.errors import RevisionForgotten

if TYPE_CHECKING:
    from chaos.simulation.programs.user import User

COUNTERS = "count/"
LONGEST_USE = {False: 25.0, True: 1.0}
"""Most seconds for which a program keeps a watch or a mirror, by whether it uses them briefly."""


class Counter(Program):
    """A service that increments and reads its own counter, so that each write can be accounted."""

    kind = "counter"
    _least = _most = 0

    async def step(self) -> None:
        key = COUNTERS + self.name
        async with self.calls():
            if self.rng.random() < 0.5:
                self.begin("read")
                value = await self.client.keys.get(key, 0)
            else:
                self.begin("write")
                self._most += 1
                try:
                    value = await self.client.keys.add(key)
                except Unavailable:  # it promises that nothing was executed
                    self._most -= 1
                    raise
                self._least += 1
            if not self._least <= value <= self._most:
                self.fail(CLIENT_CALLS, f"counts {value}, not {self._least} to {self._most}")
            self._least = value


class Registration(Program):
    """A service that announces itself in an ephemeral key, and writes it again if it is lost."""

    kind = "ephemeral"
    _is_written = False
    _missing_since: float | None = None

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self._key = f"services/{self.name}"
        self._lost = asyncio.Event()
        self.committed.listeners.append(self._notice_expiry)

    async def step(self) -> None:
        async with self.calls():
            self.begin("write in a session")
            self._lost.clear()
            await self.client.keys.put(
                self._key, True, ephemeral=True, ttl=self.ttl, on_lost=lambda _: self._lost.set()
            )
            self.end()
            self._is_written, self._missing_since = True, None
            self._notice_expiry()
            try:
                await self._lost.wait()
            finally:
                self._is_written = False

    def _notice_expiry(self) -> None:
        is_missing = self._is_written and self._key not in self.committed.keys
        if is_missing and self._missing_since is None:
            self._missing_since = self.now
            self.judge_loss("its ephemeral key")

    def check(self) -> None:
        since = self._missing_since
        if self._is_written and since is not None and self.is_overdue(since):
            self.fail(CLIENT_LEFTOVERS, f"has not been told that its key ended at {since:.3f}")


class Follower(Program):
    """A program that follows a growing position in the cluster.

    Attributes:
        history: the positions so far, each with its time.
        grace: further seconds that it may need to leave a failed node.
    """

    outlasts_others = True
    grace = 0.0
    _opened_at: float | None = None

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self.history: list[tuple[float, int]] = []
        self._is_brief = self.rng.random() < 0.4

    def position(self) -> int:
        """Return the position that the program has seen."""
        raise NotImplementedError

    async def follow(self) -> None:
        """Open the object, call `opened`, and use the object until cancelled."""
        raise NotImplementedError

    def opened(self) -> None:
        """Record that the object is open, and schedule the end of its use."""
        self.end()
        self._opened_at = self.now
        if self._is_brief or self.rng.random() < 0.7:
            self._use.reschedule(self.now + self.rng.uniform(0.0, LONGEST_USE[self._is_brief]))

    async def step(self) -> None:
        async with self.calls():
            self._use = asyncio.timeout(None)
            try:
                async with self._use:
                    await self.follow()
            except TimeoutError:
                if not self._use.expired():
                    raise
            finally:
                self._opened_at = None

    def _missed_since(self) -> float | None:
        """Return the time of the oldest change after the opening that the program has not seen."""
        if self._opened_at is None:
            return None
        first = max(
            bisect_right(self.history, self.position(), key=itemgetter(1)),
            bisect_right(self.history, self._opened_at, key=itemgetter(0)),
        )
        return self.history[first][0] if first < len(self.history) else None

    def check(self) -> None:
        if (since := self._missed_since()) is not None and self.is_overdue(since, self.grace):
            self.fail(CLIENT_FOLLOWERS, f"has not seen the change of {since:.3f}")

    def unsettled(self) -> str | None:
        return None if self._missed_since() is None else "has not caught up"


class CountFollower(Follower):
    """A follower of the sum of all counters, which grows by one with each change."""

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self.committed.listeners.append(self._record)

    def _record(self) -> None:
        keys = self.committed.keys
        total = sum(cast(int, keys[key]) for key in keys if key.startswith(COUNTERS))
        if total > (self.history[-1][1] if self.history else 0):
            self.history.append((self.now, total))


class Mirror(CountFollower):
    """A service that reads its settings from a mirror."""

    kind = "mirror"

    def position(self) -> int:
        return sum(self._mirror.values())

    async def follow(self) -> None:
        seen = self.history[-1][1] if self.history else 0
        self.begin("open mirror")
        async with self.client.keys.mirror(COUNTERS) as self._mirror:
            self.opened()
            while True:
                if self.position() < seen:
                    self.fail(CLIENT_FOLLOWERS, f"shows the sum {self.position()} after {seen}")
                seen = self.position()
                await asyncio.sleep(0.5)


class KeyWatcher(Follower):
    """A service that handles each change of one counter."""

    kind = "key-watch"
    _value = 0

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self._key = f"{COUNTERS}c1.{Counter.kind}-0"
        self.committed.listeners.append(self._record)

    def _current(self) -> int:
        return cast(int, self.committed.keys.get(self._key, 0))

    def _record(self) -> None:
        if self._current() > (self.history[-1][1] if self.history else 0):
            self.history.append((self.now, self._current()))

    def position(self) -> int:
        return self._value

    async def follow(self) -> None:
        self.begin("open watch")
        async with self.client.keys.watch(self._key) as watch:
            self.opened()
            self._value, is_first = self._current(), True
            while True:
                self.begin("next key change")
                try:
                    value = (await anext(watch)).value
                except RevisionForgotten:
                    self._value, is_first = self._current(), True
                    continue
                if value > self._value + 1 or (value <= self._value and not is_first):
                    self.fail(CLIENT_FOLLOWERS, f"gets the value {value} after {self._value}")
                self._value, is_first = value, False


class LockWatcher(Follower):
    """A monitor that sees each grant of a lock."""

    kind = "watch"
    grace = allowances.CUT_OFF_WATCH
    _token = 0

    def __init__(self, user: User, number: int) -> None:
        super().__init__(user, number)
        self.history = self.committed.lock_tokens

    def position(self) -> int:
        return self._token

    def _skip_to_now(self) -> None:
        self._token = self.history[-1][1] if self.history else 0

    async def follow(self) -> None:
        self.begin("open watch")
        async with self.client.watch("locks/") as watch:
            self.opened()
            self._skip_to_now()
            is_first = True
            self.begin("next change")
            async for change in watch:
                if change.kind == "resync":
                    self._skip_to_now()
                    is_first = True
                elif change.kind == "lock.granted":
                    self._advance(change.data["token"], is_first=is_first)
                    is_first = False

    def _advance(self, token: int, *, is_first: bool) -> None:
        """Check that a grant is the next one. The first may precede the end of the opening."""
        following = self.history[bisect_right(self.history, self._token, key=itemgetter(1)) :][:1]
        if not (is_first and token <= self._token) and token not in map(itemgetter(1), following):
            self.fail(CLIENT_FOLLOWERS, f"gets the token {token} after {self._token}")
        self._token = token
