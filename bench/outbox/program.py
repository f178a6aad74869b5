"""The saga of `raftcoord worker bench.outbox.program:checkout`. It has the default options."""

from __future__ import annotations

import os
from pathlib import Path

from bench.outbox.provider import VARIABLE, Provider
from raftcoord.client import Saga
from raftcoord.client.sagas.messages import Message

checkout = Saga("checkout")
provider = Provider(Path(os.environ.get(VARIABLE, "")))  # the benchmark itself calls no step


@checkout.step
def charge(message: Message) -> None:
    """Take the payment for an order."""
    provider.charge(message.meta["order"])


@charge.undo
def refund(message: Message) -> None:
    """Return the payment. No step refuses, so only a timeout leads here."""
    provider.refund(message.meta["order"])
