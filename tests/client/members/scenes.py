"""Building blocks for scenarios with members of the handoff ring `r`."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any, Final

from raftcoord.client import Client
from tests.client.harness import WAIT_TIMEOUT, AsyncDriver, Driver, InspectedCluster

KEY: Final = "job:7"
KEYS: Final = [f"job:{number}" for number in range(50)]
GRACE: Final = 0.1
"""Seconds in which a handover that must not happen gets the chance to."""


class SlowCallback:
    """A callback for the driver's kind of client that returns only after `finish` is set."""

    def __init__(self, driver: Driver) -> None:
        self.calls: list[Any] = []
        self.finish = threading.Event()
        self.function = self._wait if isinstance(driver, AsyncDriver) else self._block
        self._driver = driver

    async def _wait(self, ranges: Any) -> None:
        self.calls.append(ranges)
        await self._driver.until(self.finish.is_set)

    def _block(self, ranges: Any) -> None:
        self.calls.append(ranges)
        self.finish.wait(WAIT_TIMEOUT)

    async def started(self) -> None:
        await self._driver.until(lambda: bool(self.calls))


async def sole_owner(driver: Driver, **options: Any) -> Any:
    """Create the ring, and return its member `old` once that serves all keys."""
    ring = driver.client.ring("r")
    await driver.call(ring.configure(handoff=True))
    member = await driver.call(ring.join("old", **options))
    await driver.until(lambda: serves_all(member))
    return member


def serves_all(member: Any) -> bool:
    return all(map(member.range_of, KEYS))


def serves_none(member: Any) -> bool:
    return not any(map(member.range_of, KEYS))


async def stays_true(driver: Driver, condition: Callable[[], bool]) -> None:
    """Assert that a condition holds throughout `GRACE`."""
    end = time.monotonic() + GRACE
    while time.monotonic() < end:
        assert condition()
        await driver.pause()


def listed(cluster: InspectedCluster) -> dict[str, dict[str, Any]]:
    """Return the members of the ring, as the cluster lists them now."""
    with Client(cluster.address) as client:
        return client.ring("r").members()
