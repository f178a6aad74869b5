"""The lock under which a process executes a run, and records what its functions have done."""

from itertools import takewhile
from typing import Any, Protocol

from raftcoord.client.aio.transactions import AsyncTrackedTransaction
from raftcoord.client.locks.grants import BaseGrant
from raftcoord.client.options import LockOptions
from raftcoord.client.sagas.calls import Definition
from raftcoord.client.sync.transactions import TrackedTransaction
from raftcoord.client.transactions import Vote
from raftcoord.client.work.adapters import Adapter, resolve
from raftcoord.shared.saga_hooks import is_hook

Tracked = TrackedTransaction | AsyncTrackedTransaction


class RunLock(Protocol):
    """The lock of one run. Its methods keep the view of that run up to date."""

    def remaining(self) -> float:
        """Return the seconds for which the lock is guaranteed; 0 if it is lost or released."""

    async def vote(self, saga: Tracked, name: str, vote: Vote, result: Any) -> None:
        """Record a step's vote. Raises as `TrackedTransaction.vote`."""

    async def vote_for_hooks(self, saga: Tracked) -> None:
        """Vote for the hooks that are next. Raises TransactionDecided."""

    async def acknowledge(self, saga: Tracked, name: str) -> None:
        """Record that a participant has applied the decision."""

    async def release(self) -> None:
        """Release the lock. After an error, the client repeats that in the background."""


class PlainLock:
    """A `RunLock` for a cluster below feature level 9, which has no claims."""

    def __init__(self, adapter: Adapter, grant: BaseGrant) -> None:
        self._adapter = adapter
        self._grant: Any = grant
        self.remaining = grant.remaining

    @classmethod
    async def try_lock(
        cls, adapter: Adapter, definition: Definition, number: int
    ) -> "PlainLock | None":
        """Lock a run, or return None if another process has it."""
        options = LockOptions(ttl=definition.ttl)
        if (meta := definition.lock_meta()) is not None:
            options["meta"] = meta
        lock = adapter.client.lock(f"{definition.prefix}{number}", **options)
        grant = await resolve(lock.try_lock())
        return None if grant is None else cls(adapter, grant)

    async def vote(self, saga: Tracked, name: str, vote: Vote, result: Any) -> None:
        await resolve(saga.vote(name, vote=vote, result=result))

    async def vote_for_hooks(self, saga: Tracked) -> None:
        votes = dict.fromkeys(takewhile(is_hook, missing_in(saga._view)), "commit")
        await self._adapter.request(saga._change("votes", {"votes": votes}))

    async def acknowledge(self, saga: Tracked, name: str) -> None:
        await resolve(saga.acknowledge(name))

    async def release(self) -> None:
        await resolve(self._grant.release())


def missing_in(view: dict[str, Any]) -> list[str]:
    """Return the participants that have not voted."""
    return [name for name, one in view["participants"].items() if not one["vote"]]
