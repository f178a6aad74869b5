"""Refusals that a barrier, such as `sql.step`, reports to the worker of an in-process saga.

A barrier does not raise a refusal out of its block, so the step can go on to return anything.
Reports are matched by transaction, because a context variable would not reach a thread pool.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from raftcoord.client.sagas.messages import Message

_collectors: dict[object, tuple[Message, list[Any]]] = {}


@contextmanager
def collect(message: Message) -> Iterator[list[Any]]:
    """Yield a list that receives the result of each refusal in the message's transaction."""
    key, results = object(), list[Any]()
    _collectors[key] = message, results
    try:
        yield results
    finally:
        del _collectors[key]


def report(message: Message, result: Any) -> None:
    """Make the in-process step that got this message vote abort. Do nothing if there is none."""
    for running, results in _collectors.copy().values():  # other threads change the original
        if _transaction_of(running) == _transaction_of(message):
            results.append(result)


def _transaction_of(message: Message) -> tuple[object, ...]:
    return message.cluster, message.transaction, message.uid
