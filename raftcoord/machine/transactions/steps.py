"""Rules for transactions in which the leader requests the votes: sagas and TCC.

The leader requests a saga's step only after the votes of all earlier steps are committed. No
leader, not even a deposed one, can therefore have requested a step after the current one, and an
abort need not undo such steps. The current step may have run without its vote being recorded, so it
is undone.

Source: Garcia-Molina and Salem, Sagas (SIGMOD 1987) §4, backward recovery.
"""

from collections.abc import Container, Mapping

from raftcoord.commands import Ask
from raftcoord.machine.transactions.callbacks import Callback
from raftcoord.machine.transactions.records import Transaction


def current_step(record: Transaction) -> str | None:
    """Return the participant that a saga waits for, to do its step or to undo it."""
    if record.decision == "abort":
        return next((item.name for item in reversed(record.participants) if not item.acked), None)
    return next((item.name for item in record.participants if item.vote != "commit"), None)


def unaffected(record: Transaction, callbacks: Container[str]) -> list[str]:
    """Return the participants for which a saga's decision means no further work.

    A participant without a callback may have prepared its work, so it needs a commit too.
    """
    if record.decision == "commit":
        return [name for name in record.names() if name in callbacks]
    unfinished = [item for item in record.participants if item.vote != "commit"]
    return [item.name for item in unfinished[1:] if item.vote is None]


def active(record: Transaction, ask: Ask | None, callbacks: Mapping[str, Callback]) -> list[str]:
    """Return the participants whose turn it is to receive a request.

    Args:
        callbacks: the transaction's pending callbacks, in the order of its participants.
    """
    if record.decision is None:
        if ask is None:
            return []
        missing = record.missing()[:1] if ask == "in_order" else record.missing()
        return [name for name in missing if name in callbacks]
    if ask != "in_order":
        return list(callbacks)
    names = []
    for name in reversed(list(callbacks)):
        names.append(name)
        if callbacks[name].attempts == 0:
            break  # an undo delays those of earlier steps until it succeeds or first fails
    return names
