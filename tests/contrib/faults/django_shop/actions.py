"""What the steps of an order do."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import requests
from django.conf import settings
from django.db.models import F

from raftcoord.client import Message, StepRefused
from tests.contrib.faults.django_shop.models import Entry, Order, Part

REQUEST_TIMEOUT = 2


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


def pay(message: Message, key: str) -> None:
    order = order_of(message).get()
    body = {"order": order.pk, "card": order.card}
    url = f"{settings.PAYMENTS}/payments/{key}"
    response = requests.put(url, json=body, timeout=REQUEST_TIMEOUT)
    if response.status_code == 402:
        raise StepRefused("declined")
    response.raise_for_status()
    order_of(message).filter(state="reserved").update(state="paid")


def pay_back(key: str) -> None:
    url = f"{settings.PAYMENTS}/payments/{key}"
    requests.delete(url, timeout=REQUEST_TIMEOUT).raise_for_status()


def ship(message: Message) -> None:
    enter(message, "ship")
    order_of(message).update(state="shipped")


def mail(message: Message, key: str) -> None:
    url = f"{settings.PAYMENTS}/mails/{key}"
    requests.post(url, json=message.meta, timeout=REQUEST_TIMEOUT).raise_for_status()


@contextmanager
def printed(message: Message) -> Iterator[None]:
    """Print a line when a call begins, and one when it ends."""
    action = message.participant.split()[-1]
    if message.decision == "abort" and action != "cancel":
        action = f"undo-{action}"

    def report(event: str) -> None:
        # In one write, so that threads do not mix their lines.
        os.write(1, f"call {event} {message.meta['order']} {action}\n".encode())

    report("began")
    try:
        yield
    except StepRefused:
        report("ended")
        raise
    except Exception:
        report("failed")
        raise
    report("ended")
