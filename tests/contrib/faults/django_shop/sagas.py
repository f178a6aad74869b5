"""The saga of an order. Release 2 of the shop adds a hook."""

import inspect
from functools import cache
from typing import Any

from django.conf import settings

from raftcoord.client import Message, Saga
from raftcoord.contrib import sql
from tests.contrib.faults.django_shop import actions

_LIMITS: dict[str, dict[str, Any]] = {"hanging": {"timeout": 4}, "silent": {"vote_attempts": 3}}
"""Only the orders that cannot succeed get a tight limit, so that a slow machine ends no other."""


def charge(message: Message) -> None:
    actions.pay(message, message.idempotency_key)


def refund(message: Message) -> None:
    actions.pay_back(message.idempotency_key)


def notify(message: Message) -> None:
    actions.mail(message, message.idempotency_key)


def invoice(message: Message) -> None:
    actions.enter(message, "invoice")


def cancel(message: Message) -> None:
    actions.enter(message, "cancel")
    actions.order_of(message).update(state="cancelled", reason=message.refusal or message.reason)


@cache
def saga_for(kind: str) -> Saga:
    """Return the saga with the limits for a kind of order. A run keeps them in any worker."""
    options = {"ttl": 10, "retry_interval": 0.25, "timeout": 3600, **_LIMITS.get(kind, {})}
    if "settle" in inspect.signature(Saga).parameters:  # the previous release runs this module too
        options["settle"] = 1
    shop = sql.Database("default")
    saga = Saga("checkout", around=actions.printed, **options)
    saga.step(actions.reserve, db=shop).undo(actions.release)
    saga.step(charge).undo(refund)
    saga.on_commit(actions.ship, db=shop)
    saga.on_commit(notify)
    if settings.RELEASE > 1:
        saga.on_commit(invoice, db=shop)
    saga.on_abort(cancel, db=shop)
    return saga


checkout = saga_for("good")
