"""The threads or tasks of a worker. Each run has a new one, so no state passes to the next run."""

from collections.abc import Callable, Collection, Coroutine, Hashable
from typing import Any

from raftcoord.client.sagas.calls import Adapter


class Jobs:
    """The jobs of one call of `Saga.work`. Only that call uses it."""

    def __init__(self, adapter: Adapter) -> None:
        self._adapter = adapter
        self._futures: dict[Hashable, Any] = {}
        self._then: dict[Hashable, Callable[[], None]] = {}

    def __len__(self) -> int:
        return len(self._futures)

    def __contains__(self, key: object) -> bool:
        return key in self._futures

    def futures(self) -> Collection[Any]:
        """Return the futures of the jobs that `collect` has not removed."""
        return self._futures.values()

    def start(
        self,
        key: Hashable,
        work: Coroutine[Any, Any, None],
        then: Callable[[], None] = lambda: None,
    ) -> Any:
        """Start a job, and return its future. `collect` calls `then` unless the job has raised."""
        future = self._futures[key] = self._adapter.spawn(work)
        self._then[key] = then
        return future

    def collect(self) -> None:
        """Remove the completed jobs, and raise the error of one that has failed."""
        for key, future in list(self._futures.items()):
            if future.done():
                del self._futures[key]
                then = self._then.pop(key)
                if not future.cancelled():
                    future.result()
                then()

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
