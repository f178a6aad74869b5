"""The jobs of a worker, each of which executes one run, round or listing at a time."""

from collections.abc import Collection, Hashable
from typing import Any

from raftcoord.client.work.adapters import Adapter


class Jobs:
    """The jobs of one call of `Saga.work` or `Poller.work`. Only that call uses it."""

    def __init__(self, adapter: Adapter) -> None:
        self._adapter = adapter
        self._futures: dict[Hashable, Any] = {}

    def __len__(self) -> int:
        return len(self._futures)

    def futures(self) -> Collection[Any]:
        """Return the futures of the jobs that `collect` has not removed."""
        return self._futures.values()

    def add(self, key: Hashable, future: Any) -> None:
        """Keep the future of a job that has been spawned."""
        self._futures[key] = future

    def collect(self) -> None:
        """Remove the completed jobs, and raise the error of one that has failed."""
        for key, future in list(self._futures.items()):
            if future.done() and not self._futures.pop(key).cancelled():
                future.result()

    async def join(self, keep: int) -> None:
        """Wait until at most `keep` jobs are left. Raises as `collect`."""
        self.collect()
        while len(self._futures) > keep:
            await self._adapter.wait_for_any(self._futures.values())
            self.collect()

    def cancel(self) -> None:
        """Cancel the tasks. A thread runs on."""
        for future in self._futures.values():
            future.cancel()
