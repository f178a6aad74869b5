"""What a worker needs of a run's row in the application's database; see `Saga(db=)`.

The row's lock decides every race: a signal against the end of its wait, and a cancel against the
commit. The cluster only executes what the row has decided. `contrib.sql` implements this interface,
because the client must not import a database's code.
"""

from abc import ABC, abstractmethod
from typing import Any, Final, Literal, NamedTuple

TIMED_OUT: Final = "timeout"
"""The reason of a run whose wait has ended without a signal, or whose step has had its time."""


class Wait(NamedTuple):
    """The arguments of `Saga.wait_for`. `timeout` is in seconds."""

    timeout: float
    optional: bool


class Run(NamedTuple):
    """A run as a worker knows it. That worker may have lost its lock, so the run may be further.

    Attributes:
        key: the whole key, with the saga's prefix.
        uid: as in a `Message`.
        results: the JSON results of the steps that have succeeded.
    """

    key: str
    uid: str
    results: dict[str, Any]


class RowState(NamedTuple):
    """A row after a worker's operation.

    Attributes:
        signals: the value of each accepted signal, by the name of its wait.
        is_aborted: the run must not commit, and accepts no further signal.
        reason: why it is aborted.
        waits_for: from `enter`, the seconds that are left of its wait. None if the run may go on.
    """

    signals: dict[str, Any]
    is_aborted: bool = False
    reason: Any = None
    waits_for: float | None = None


class OtherRun(Exception):
    """Raised when a key's row belongs to another `uid`. The worker then calls no function."""


class RunRows(ABC):
    """A worker's operations on the rows of one database.

    Each is a transaction that locks one row and nothing else, and has committed when it returns.
    Each may be repeated or come late, so none moves a row backwards. The first one binds the row to
    the run's `uid`.

    Raises:
        OtherRun: the row is bound to another run, and is unchanged.
        Exception: any other, also for a missing row. The worker reports it, and retries.
    """

    @abstractmethod
    async def enter(
        self,
        run: Run,
        name: str,
        *,
        place: int,
        wait: Wait | None = None,
        limit: float | None = None,
        is_over: bool = False,
    ) -> RowState:
        """Record that a run has reached a step, unless it is aborted.

        `GATE` closes the row to cancels. A wait without a signal begins at its first call. After
        its timeout, a call aborts the run with `TIMED_OUT`, or passes an optional wait.

        Args:
            place: the step's position among the run's participants.
            wait: given if the step is a wait.
            limit: for another step, the seconds from its first call after which a call aborts the
                run with `TIMED_OUT`.
            is_over: the timeout has passed on the cluster's clock, which a test can advance. It
                then counts as passed, whatever the database's clock says.
        """

    @abstractmethod
    async def record_failure(self, run: Run, name: str, error: str) -> None:
        """Keep the last error of a step, if the row is still at that step."""

    @abstractmethod
    async def record_later_failure(self, run: Run, error: str) -> None:
        """Keep the last error of an undo or a hook, until `record_end`."""

    @abstractmethod
    async def record_decision(
        self, run: Run, decision: Literal["commit", "abort"], reason: Any
    ) -> RowState:
        """Record the cluster's decision. It precedes each undo and hook, and can follow `GATE`.

        Args:
            reason: the value of a refusal, or else the cluster's reason. A row that is already
                aborted keeps its own.
        """

    @abstractmethod
    async def record_end(self, run: Run) -> None:
        """Record that all undos and hooks have succeeded. A second undo may still follow."""
