"""The steps of release 0, which was written for raftcoord 0.7.0.

That version has no hooks, `db=` or `idempotency_key`. So the steps open `sql.step` themselves and
derive their own keys, shipping is the last step, and the first step's undo cancels the order.

A later release derives other keys. It therefore gives its steps other names, and keeps these as
retired ones for the runs that began with them.
"""

from collections.abc import Callable
from typing import Any

from django.db import connection, transaction

from raftcoord.client import Message, Saga, StepRefused
from raftcoord.contrib import sql
from tests.contrib.faults.django_shop import actions

Function = Callable[[Message], Any]


def do_nothing(message: Message) -> None:
    pass


def cancel(message: Message) -> None:
    # Without `sql.step`, which would skip this undo if the run times out before its first step.
    reason = next(filter(None, message.results.values()), message.reason)
    with transaction.atomic():
        order = actions.order_of(message).exclude(state="cancelled")
        if order.update(state="cancelled", reason=reason):
            actions.enter(message, "cancel")


def reserve_or_release(message: Message) -> Any:
    with sql.step(connection, message) as step:
        if step.undo:
            actions.release(message)
        elif step.do:
            try:
                actions.reserve(message)
            except StepRefused as refusal:
                step.refuse(refusal.result)
    return step.response


def charge(message: Message) -> None:
    actions.pay(message, f"{message.uid}-charge")


def refund(message: Message) -> None:
    actions.pay_back(f"{message.uid}-charge")


def notify(message: Message) -> None:
    actions.mail(message, f"{message.uid}-notify")


def ship(message: Message) -> None:
    with sql.step(connection, message) as step:
        if step.do:
            actions.ship(message)


STEPS: dict[str, tuple[Function, Function]] = {
    "former accept": (do_nothing, cancel),
    "former reserve": (reserve_or_release, reserve_or_release),
    "former charge": (charge, refund),
    "former notify": (notify, do_nothing),
    "former ship": (ship, do_nothing),
}


def add_to(saga: Saga, *, retired: bool) -> None:
    """Add the steps. The saga of a later release prints their calls itself, with `around=`."""
    for name, functions in STEPS.items():
        do, undo = functions if retired else map(_printing, functions)
        saga.step(do, name=name, retired=retired).undo(undo)


def _printing(function: Function) -> Function:
    def call(message: Message) -> Any:
        with actions.printed(message):
            return function(message)

    return call
