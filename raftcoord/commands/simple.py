"""The simple protocol's commands: locks and transactions by key and value alone."""

from collections.abc import Iterable
from typing import ClassVar, Final, Literal

from raftcoord.commands.base import Command, Need, Reply


class SimpleBounds:
    """Limits on the simple protocol, in the units of `bounds`."""

    SIMPLE_EXPIRE: Final = 86_400_000
    SIMPLE_RETENTION: Final = 600_000


SimpleState = Literal["prepared", "committed", "aborted"]


class SimpleLock(Command, frozen=True, tag="simple.lock"):
    """Command to acquire lock `key` for `expire` milliseconds.

    `value` is needed to unlock it, but does not identify the holder.

    Replies: `Granted`. Errors: lock-held, malformed.
    """

    key: str
    expire: int
    value: str

    def needs(self) -> Iterable[Need]:
        return (Need("write", "locks", self.key),)


class SimpleUnlock(Command, frozen=True, tag="simple.unlock"):
    """Command to release lock `key` if it was acquired with `value`.

    Replies: `Released`. Errors: not-holder.
    """

    priority: ClassVar[bool] = True
    key: str
    value: str

    def needs(self) -> Iterable[Need]:
        return (Need("write", "locks", self.key),)


class SimplePrepare(Command, frozen=True, tag="simple.prepare"):
    """Command to prepare `value` under `key`. It aborts if undecided after `expire` milliseconds.

    Replies: `SimpleAnswer`. Errors: already-prepared, malformed.
    """

    key: str
    expire: int
    value: str

    def needs(self) -> Iterable[Need]:
        return (Need("write", "transactions", self.key),)


class SimpleCommit(Command, frozen=True, tag="simple.commit"):
    """Command to commit a prepared value.

    Replies: `SimpleAnswer`. Errors: not-prepared, transaction-decided.
    """

    priority: ClassVar[bool] = True
    key: str
    value: str

    def needs(self) -> Iterable[Need]:
        return (Need("write", "transactions", self.key),)


class SimpleRollback(Command, frozen=True, tag="simple.rollback"):
    """Command to roll back the key's prepared value. If `prepared` is set, it must match.

    Replies: `SimpleAnswer`. Errors: not-prepared, transaction-decided.
    """

    priority: ClassVar[bool] = True
    key: str
    prepared: str | None = None

    def needs(self) -> Iterable[Need]:
        return (Need("write", "transactions", self.key),)


class SimpleAnswer(Reply, frozen=True, tag="simple.answer"):
    """The state of a key's prepare, and the transaction behind it (/v1/transactions/{id})."""

    key: str
    transaction: int
    state: SimpleState
