"""One task for each partition of a member that has joined with `run`.

Each call of that function is a `serving` block for its partition's point, so the handoff waits for
it. This module only starts the tasks and asks them to end: exclusion does not depend on it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

from raftcoord.client.rings.serving import ServedRanges, Work
from raftcoord.client.runtime.failure_log import FailureLog
from raftcoord.client.runtime.handles import Handle
from raftcoord.hashring.partitions import PartitionId

RESTART_DELAY: Final = 1.0
"""Seconds before a function that has returned or raised is called again."""
WARN_AFTER: Final = 5.0
"""Seconds after which a revoked task is reported, so before `exits.STOP_TIMEOUT` ends a process."""
MAX_NAMED: Final = 10
"""Partitions that one warning names."""
_log = logging.getLogger("raftcoord.client")


class BasePartition(Handle):
    """A partition of a ring, for as long as one member has it with one token."""

    def __init__(self, ring: str, partition: PartitionId, token: int) -> None:
        self.ring = ring
        self.id = partition
        self.token = token
        self._process = os.getpid()
        self._remaining: Callable[[], float] | None = None
        """Returns the seconds left of the member's lease. None after an orderly handover."""

    def _known_loss(self) -> str | None:
        """Return why the partition was lost, if this process knows that.

        A revoked partition is not lost yet, because its next owner waits for the task.
        """
        remaining = self._remaining
        # A forked child does not see the renewals.
        if remaining is None or self._process != os.getpid() or remaining() > 0:
            return None
        return "the lease of its member has ended"

    def _release(self) -> None:
        """Record that the work has ended, so that a later end of the lease is no loss."""
        if self._known_loss() is None:
            self._remaining = None

    def _label(self) -> str:
        return f"{self.ring}/{self.id}"

    def _check_usable(self) -> None:
        """Raise Misused if its token must not protect a further write."""

    def _fence_name(self) -> str:
        return f"{self.ring}/{self.id}"


class PartitionTask:
    """The state of one partition's thread or asyncio task.

    Args:
        point: the partition's position on the ring.
        failures: the log that all tasks of the member share.
        on_end: called in the background thread when the runner has called `end`.

    Attributes:
        is_revoked: whether the task was asked to end.
    """

    def __init__(
        self,
        served: ServedRanges,
        partition: PartitionId,
        *,
        point: int,
        token: int,
        failures: FailureLog,
        on_end: Callable[[PartitionTask], None],
    ) -> None:
        self.ring = served.ring
        self.partition = partition
        self.token = token
        self.is_revoked = False
        self._served = served
        self._point = point
        self._failures = failures
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._lease = served.view.lease
        self._argument: BasePartition | None = None

    def bind(self, argument: BasePartition) -> None:
        """Tie the partition that the function gets to the member's lease, until `end`."""
        assert self._lease is not None, "a member without a lease starts no task"
        self._argument = argument
        argument._remaining = self._lease.remaining

    @contextmanager
    def serving(self) -> Iterator[bool]:
        """Open the block for one call of the function. Yield False if it must not be called."""
        blocks: list[Work] = []
        try:
            found = self._served.begin_at(self._point, blocks)
            yield found is not None and found.token == self.token and not self.is_revoked
        finally:
            if blocks:
                self._served.end(blocks)

    def log_failure(self) -> None:
        """Log the exception that is being handled; briefly if the member has had it before."""
        error = sys.exc_info()[1]
        assert error is not None
        subject = f"the task of partition {self.partition!r} of ring {self.ring}"
        self._failures.failed(subject, error)

    def end(self) -> None:
        """Report from any thread that the function will not be called again."""
        if self._argument is not None:
            self._argument._release()
        with suppress(RuntimeError):  # the client's loop is closed
            self._loop.call_soon_threadsafe(self._on_end, self)


StartTask = Callable[[PartitionTask], Callable[[], None]]
"""Starts a task without blocking, and returns a function that asks it to end."""


class PartitionTasks:
    """The tasks of one member. Used in the background thread.

    Args:
        start: None if the member has no `run`.

    Attributes:
        points: the partitions that the cluster has dealt to the member, with their positions.
    """

    def __init__(self, served: ServedRanges, start: StartTask | None) -> None:
        self.points: Mapping[PartitionId, int] = {}
        self._served = served
        self._start = start
        self._failures = FailureLog(_log)
        self._running: dict[PartitionId, tuple[PartitionTask, Callable[[], None]]] = {}

    def update(self) -> None:
        """Start and revoke tasks, to match the partitions that the member may serve now."""
        if self._start is None:
            return
        revoked = []
        for task, revoke in self._running.values():
            if not task.is_revoked and task.token != self._token_of(task.partition):
                task.is_revoked = True
                revoke()
                revoked.append(task)
        if revoked:
            asyncio.get_running_loop().call_later(WARN_AFTER, self._warn_if_running, revoked)
        for partition in self.points:
            self._start_if_idle(partition)

    def _token_of(self, partition: PartitionId) -> int | None:
        """Return the token with which the member may serve a partition now, or None."""
        if self._served.is_closed or partition not in self.points:
            return None
        found = self._served.view.find(self.points[partition])
        return None if found is None else found.token

    def _start_if_idle(self, partition: PartitionId) -> None:
        if partition in self._running or (token := self._token_of(partition)) is None:
            return
        assert self._start is not None
        task = PartitionTask(
            self._served,
            partition,
            point=self.points[partition],
            token=token,
            failures=self._failures,
            on_end=self._ended,
        )
        self._running[partition] = task, self._start(task)

    def _ended(self, task: PartitionTask) -> None:
        del self._running[task.partition]
        # A task that ends unasked has been cancelled by the program, or has got no thread.
        delay = 0 if task.is_revoked else RESTART_DELAY
        asyncio.get_running_loop().call_later(delay, self._start_if_idle, task.partition)

    def _warn_if_running(self, revoked: list[PartitionTask]) -> None:
        running = {task for task, _ in self._running.values()}
        late = [repr(task.partition) for task in revoked if task in running]
        if late:
            named = ", ".join(late[:MAX_NAMED])
            if len(late) > MAX_NAMED:
                named += f" and {len(late) - MAX_NAMED} more"
            text = (
                "member %s of ring %s still runs the task of partition %s, %g s after revoking it;"
                " let the function return when the partition is revoked, or restart this process"
            )
            _log.warning(text, self._served.member, self._served.ring, named, WARN_AFTER)
