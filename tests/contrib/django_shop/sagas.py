"""The saga of an order. Each call prints a line when it begins and when it ends."""

import os
from collections.abc import Callable

from django.db import connection
from django.db.models import F

from raftcoord.client import Message, Saga
from raftcoord.contrib import sql
from tests.contrib.django_shop import PRICE, REVENUE, refusing_step
from tests.contrib.django_shop.models import Account, Entry, Item, Order

# With this ttl, a lock that a stopped worker leaves behind stalls its run, and fails the test.
fulfil = Saga("fulfil", ttl=600)


def _step(change: Callable[[Order, int], None]) -> None:
    """Add a step that calls `change` with the sign 1, and its undo, which passes -1."""
    name = change.__name__

    def call(message: Message) -> object:
        number = message.meta["order"]
        action = name if message.decision is None else f"undo-{name}"
        _print(f"began {number} {action}")
        try:
            with sql.step(connection, message) as step:
                if step.do or step.undo:
                    Entry.objects.create(order_id=number, action=action)
                    change(Order.objects.get(id=number), 1 if step.do else -1)
                if step.do and refusing_step(number) == name:
                    step.refuse()  # after the changes, which it must roll back
        except Exception:
            _print(f"failed {number} {action}")
            raise
        _print(f"ended {number} {action}")
        return step.result

    fulfil.step(call, name=name).undo(call)


def _print(line: str) -> None:
    os.write(1, f"call {line}\n".encode())  # in one write, so that threads do not mix their lines


@_step
def reserve(order: Order, sign: int) -> None:
    Item.objects.filter(id=order.item_id).update(stock=F("stock") - sign * order.quantity)
    if sign < 0:
        order.state = "cancelled"
        order.save()


@_step
def charge(order: Order, sign: int) -> None:
    amount = sign * order.quantity * PRICE
    Account.objects.filter(id=order.customer_id).update(balance=F("balance") - amount)
    Account.objects.filter(id=REVENUE).update(balance=F("balance") + amount)


@_step
def ship(order: Order, sign: int) -> None:
    order.state = "shipped" if sign > 0 else "placed"
    order.save()
