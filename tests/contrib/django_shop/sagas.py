"""The saga of an order. Each call prints a line when it begins and when it ends."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import requests
from django.conf import settings
from django.db.models import F

from raftcoord import Saga, StepRefused
from raftcoord.client import Message
from raftcoord.contrib import sql
from tests.contrib.django_shop.models import Entry, Order, Part

REQUEST_TIMEOUT = 2
_LIMITS: dict[str, dict[str, Any]] = {"hanging": {"timeout": 4}, "silent": {"vote_attempts": 3}}
"""Only the orders that cannot succeed get a tight limit, so that a slow machine ends no other."""
shop = sql.Database("default")


def order_of(message: Message) -> Any:
    return Order.objects.filter(pk=message.meta["order"])


def enter(message: Message, action: str) -> None:
    Entry.objects.create(order_id=message.meta["order"], action=action)


def reserve(message: Message) -> None:
    enter(message, "reserve")  # before the refusal, which must roll it back
    parts = Part.objects.filter(order__in=order_of(message), pieces__gt=0)
    if not parts.update(pieces=F("pieces") - 1):
        raise StepRefused("sold out")
    order_of(message).update(state="reserved")


def release(message: Message) -> None:
    enter(message, "release")
    Part.objects.filter(order__in=order_of(message)).update(pieces=F("pieces") + 1)


def charge(message: Message) -> None:
    order = order_of(message).get()
    url = f"{settings.PAYMENTS}/payments/{message.idempotency_key}"
    body = {"order": order.pk, "card": order.card}
    response = requests.put(url, json=body, timeout=REQUEST_TIMEOUT)
    if response.status_code == 402:
        raise StepRefused("declined")
    response.raise_for_status()
    order_of(message).filter(state="reserved").update(state="paid")


def refund(message: Message) -> None:
    url = f"{settings.PAYMENTS}/payments/{message.idempotency_key}"
    requests.delete(url, timeout=REQUEST_TIMEOUT).raise_for_status()


def ship(message: Message) -> None:
    enter(message, "ship")
    order_of(message).update(state="shipped")


def notify(message: Message) -> None:
    url = f"{settings.PAYMENTS}/mails/{message.idempotency_key}"
    requests.post(url, json=message.meta, timeout=REQUEST_TIMEOUT).raise_for_status()


def invoice(message: Message) -> None:
    enter(message, "invoice")


def cancel(message: Message) -> None:
    enter(message, "cancel")
    order_of(message).update(state="cancelled", reason=message.refusal or message.reason)


@contextmanager
def printed(message: Message) -> Iterator[None]:
    action = message.participant.split()[-1]
    if message.step_outcome is not None:
        action = f"undo-{action}"

    def report(event: str) -> None:
        # In one write, so that threads do not mix their lines.
        os.write(1, f"call {event} {message.meta['order']} {action}\n".encode())

    report("began")
    try:
        yield
    except Exception:
        report("failed")
        raise
    report("ended")


@cache
def saga_for(kind: str) -> Saga:
    """Return the saga with the limits for a kind of order. A run keeps them in any worker."""
    limits = {"timeout": 3600, **_LIMITS.get(kind, {})}
    saga = Saga("checkout", ttl=10, retry_interval=0.25, around=printed, **limits)
    saga.step(reserve, db=shop).undo(release)
    saga.step(charge).undo(refund)
    saga.on_commit(ship, db=shop)
    saga.on_commit(notify)
    if settings.RELEASE > 1:
        saga.on_commit(invoice, db=shop)
    saga.on_abort(cancel, db=shop)
    return saga


checkout = saga_for("good")
