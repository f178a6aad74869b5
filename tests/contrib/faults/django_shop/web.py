"""Stands in for the web server: places the order of each number on the standard input."""

import sys
from importlib import import_module

import django
from django.conf import settings
from django.db import OperationalError, connection, transaction

from raftcoord.contrib import sql
from tests.contrib.faults.django_shop import PARTS, SOLD_OUT_PART, kind_of


def place(number: int, *, commits: bool) -> None:
    """Commit an order together with its run, or roll both back. A repeated call has no effect."""
    orders = import_module("tests.contrib.faults.django_shop.models").Order.objects
    kind = kind_of(number)
    saga = import_module("tests.contrib.faults.django_shop.sagas").saga_for(kind)
    part = SOLD_OUT_PART if kind == "sold out" else number % PARTS
    with transaction.atomic():
        _, is_new = orders.get_or_create(
            id=number, part_id=part, card=kind, release=settings.RELEASE
        )
        if is_new:
            sql.saga(connection, saga, meta={"order": number})
        transaction.set_rollback(not commits)


def main() -> None:
    django.setup()
    for number in map(int, sys.stdin):
        while True:
            try:
                if number % 10 == 0:
                    place(-number, commits=False)
                place(number, commits=True)
                break
            except (OperationalError, connection.Database.OperationalError):
                continue  # the database restarts; the pool waits for it
            finally:
                connection.close()


if __name__ == "__main__":
    main()
