"""A function for `join(run=…)` that records its calls."""

import asyncio
import threading
from collections import Counter
from typing import Any

from tests.client.harness import WAIT_TIMEOUT, AsyncDriver, Driver


class Worker:
    """A function for `run` that records its calls. A revoked call ends once `may_end` is set."""

    def __init__(self, driver: Driver | None = None) -> None:
        self.running: dict[Any, int] = {}
        self.revoked: set[Any] = set()
        self.calls: Counter[Any] = Counter()
        self.may_end = threading.Event()
        self.may_end.set()
        self.run = self._await if isinstance(driver, AsyncDriver) else self._block

    def _begin(self, partition: Any) -> None:
        self.calls[partition.id] += 1
        self.running[partition.id] = partition.token

    def _block(self, partition: Any) -> None:
        self._begin(partition)
        partition.revoked.wait()
        self.revoked.add(partition.id)
        self.may_end.wait(WAIT_TIMEOUT)
        del self.running[partition.id]

    async def _await(self, partition: Any) -> None:
        self._begin(partition)
        try:
            await asyncio.Event().wait()
        finally:
            if partition.revoked.is_set():
                self.revoked.add(partition.id)
            while not self.may_end.is_set():
                await asyncio.sleep(0.002)
            del self.running[partition.id]
