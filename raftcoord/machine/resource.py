"""Base class of the parts of the state machine. Each declares its own state and behaviour.

| part | declaration |
|---|---|
| tables | `Table(store, ..., survives_restore=..., cost=...)` in the constructor |
| timers | `deadlines.on(kind, expire, survives_restore=...)` in the constructor |
| commands | `@handles` on a method; permissions are `Command.needs` and `Command.used_sessions` |
| events, and the permission to read | an `events.Collection` in its module |
| indexes | `rebuild` |
| metrics | `gauges` |
| changes in a restore | `inherit`, `raise_versions` and `public_counters` |
| holdings of a session | `Sessions.on_end` |
| replies that a replay must update | `IdempotencyKeys.on_replay` |
"""

from collections.abc import Callable, Iterable
from typing import Any, ClassVar, NamedTuple, Self, TypeVar

from raftcoord.commands import Command, Envelope, Reply
from raftcoord.shared.incremental import Incremental, as_incremental

Handler = Callable[[Any, Envelope], Reply | Incremental[Reply]]
"""Executes a command and returns its reply. It may raise a `RaftcoordError` before any change.

A handler that can take long returns its reply in steps.
"""

_T = TypeVar("_T")
_Method = TypeVar("_Method", bound=Callable[[Any, Any, Envelope], Reply | Incremental[Reply]])


class Gauge(NamedTuple):
    """A metric of the replicated state. /metrics puts `raftcoord_` before its name."""

    name: str
    description: str
    value: float


class Resource:
    """Part of the state machine, to be passed to `Machine.add`.

    Attributes:
        public_counters: counters of ids, tokens or versions, which a restore raises.
    """

    public_counters: ClassVar[tuple[str, ...]] = ()
    _handler_names: ClassVar[dict[type, str]] = {}

    def __init_subclass__(cls) -> None:
        own = {it.handles: name for name, it in vars(cls).items() if hasattr(it, "handles")}
        cls._handler_names = cls._handler_names | own

    def handlers(self) -> dict[type, Handler]:
        """Return command → handler."""
        return {command: getattr(self, name) for command, name in self._handler_names.items()}

    def rebuild(self) -> Iterable[None] | None:
        """Fill the empty indexes from the tables of a snapshot; in steps if that can take long."""
        return None

    def gauges(self) -> Iterable[Gauge]:
        """Return the resource's metrics. Each must take constant time."""
        return ()

    def inherit(self, ancestor: str, leap: int, certain: Self) -> None:
        """Adapt the state of a backup to the new cluster; see `successor`.

        Args:
            ancestor: the original cluster.
            leap: amount by which to raise numbers that clients compare.
            certain: this resource without the log's possibly uncommitted tail.
        """

    def raise_versions(self, lowest: int) -> Iterable[None] | None:
        """Raise the versions that `inherit` has left below `lowest`; in steps if that takes long.

        A restored cluster's first command calls it, so nothing has changed since `inherit`.
        """
        return None


def handles(command: type[Command]) -> Callable[[_Method], _Method]:
    """Mark a method of a `Resource` as the handler of a command. The method is not wrapped."""

    def mark(method: _Method) -> _Method:
        vars(method)["handles"] = command
        return method

    return mark


def then(
    work: Incremental[_T], rest: Callable[[_T], Reply | Incremental[Reply]]
) -> Incremental[Reply]:
    """Run the steps, and pass their result to the rest of a handler."""
    return (yield from as_incremental(rest((yield from work))))
