"""Order of the requests to participants: one set of rules for sagas, TCC, messages and dtm.

The leader requests a saga's step only after the votes of all its predecessors are committed. No
leader, not even a deposed one, can therefore have requested a step after the current one, and an
abort need not undo such steps. The current step may have run without its vote being recorded, so it
is undone.

Source: Garcia-Molina and Salem, Sagas (SIGMOD 1987) §4, backward recovery.
"""

from collections.abc import Collection, Container, Mapping
from typing import Literal, NamedTuple

from raftcoord.commands import Ask, Undo
from raftcoord.machine.transactions.callbacks import Callback
from raftcoord.machine.transactions.records import Transaction

Direction = Literal["at_once", "forward", "backward"]


class Order(NamedTuple):
    """Rules for the requests of one transaction.

    Args:
        ask: None if the leader requests no votes.
        undo: whether an undo waits for a failing undo of a successor.
        commit: order in which the participants receive a commit.
        predecessors: participant → all that come before it; None means the listed order.
        urls: if the decision has its own URLs, those of the participants that need it.
    """

    ask: Ask | None
    undo: Undo = "overtake"
    commit: Direction = "at_once"
    predecessors: Mapping[str, Collection[str]] | None = None
    urls: Mapping[str, str] | None = None


def current_step(record: Transaction, paused: Container[str] = ()) -> str | None:
    """Return the participant that a saga waits for, to do its step or to undo it.

    Args:
        paused: their undos come last.
    """
    if record.decision == "abort":
        pending = (item.name for item in reversed(record.participants) if not item.acked)
        return min(pending, key=paused.__contains__, default=None)
    return next((item.name for item in record.participants if item.vote != "commit"), None)


def reached(record: Transaction, order: Order) -> list[str]:
    """Return the participants that may have been requested: all predecessors voted commit."""
    names = record.names()
    if order.predecessors is not None:
        done = {item.name for item in record.participants if item.vote == "commit"}
        return [name for name in names if done.issuperset(order.predecessors.get(name, ()))]
    if order.ask == "in_order":
        for position, item in enumerate(record.participants):
            if item.vote != "commit":
                return names[: position + 1]
    return names


def receivers(record: Transaction, order: Order) -> dict[str, str]:
    """Return the participants that must receive the decision at a URL of its own."""
    urls = order.urls
    return {name: urls[name] for name in reached(record, order) if name in urls} if urls else {}


def unaffected(record: Transaction, order: Order, callbacks: Container[str]) -> Collection[str]:
    """Return the participants for which the decision means no further work.

    A saga's participant without a callback may have prepared its work, so it needs a commit too.
    """
    if order.urls is not None:
        return set(record.names()).difference(receivers(record, order))
    if record.decision == "abort":
        return set(record.missing()).difference(reached(record, order))
    return [name for name in record.names() if name in callbacks and order.ask == "in_order"]


def active(record: Transaction, order: Order, callbacks: Mapping[str, Callback]) -> list[str]:
    """Return the participants whose turn it is to receive a request.

    Args:
        callbacks: the transaction's pending callbacks, in the order of its participants.
    """
    if record.decision is None:
        missing = () if order.ask is None else record.missing()
        return [name for name in reached(record, order) if name in missing and name in callbacks]
    direction = order.commit if record.decision == "commit" else "backward"
    blocking = _blocking(record, order, callbacks)
    if direction == "at_once" or not blocking:
        return list(callbacks)
    before = order.predecessors
    if before is None:
        names = record.names()
        before = {name: names[:position] for position, name in enumerate(names)}
    if direction == "forward":
        return [name for name in callbacks if blocking.isdisjoint(before.get(name, ()))]
    blocked = set[str]().union(*[before.get(name, ()) for name in blocking])
    return [name for name in callbacks if name not in blocked]


def _blocking(record: Transaction, order: Order, callbacks: Mapping[str, Callback]) -> set[str]:
    """Return the participants that delay the decision for those that must receive it later."""
    if record.decision == "abort" and order.undo == "overtake":
        # A saga's undo delays those of earlier steps until it succeeds or first fails.
        untried = {name for name, callback in callbacks.items() if callback.attempts == 0}
        return untried if order.ask == "in_order" else set()
    if order.ask is None:  # a participant without a callback need not acknowledge an abort
        return set(callbacks)
    return {item.name for item in record.participants if not item.acked}
