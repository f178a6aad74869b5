"""Stands in for the web server: places the order of each number on the standard input."""

import sys
from importlib import import_module

import django
from django.db import OperationalError, connection, transaction

from raftcoord.contrib import sql
from tests.contrib.django_shop import CUSTOMERS, ITEMS


def place(number: int, *, commits: bool) -> None:
    """Commit an order together with its run, or roll both back. A repeated call has no effect."""
    orders = import_module("tests.contrib.django_shop.models").Order.objects
    saga = import_module("tests.contrib.django_shop.sagas").fulfil
    with transaction.atomic():
        _, is_new = orders.get_or_create(
            id=number,
            item_id=number % ITEMS,
            customer_id=1 + number % CUSTOMERS,
            quantity=1 + number % 3,
        )
        if is_new:
            sql.saga(connection, saga, meta={"order": number}, key=str(number))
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
