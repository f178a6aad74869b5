"""The shop's books. Stock and balances start at zero, and may be negative."""

from django.db import models


class Item(models.Model):
    stock = models.IntegerField(default=0)

    class Meta:
        db_table = "items"


class Account(models.Model):
    balance = models.IntegerField(default=0)

    class Meta:
        db_table = "accounts"


class Order(models.Model):
    """An order, whose state goes from "placed" to "shipped" or "cancelled"."""

    item = models.ForeignKey(Item, models.PROTECT)
    customer = models.ForeignKey(Account, models.PROTECT)
    quantity = models.IntegerField()
    state = models.TextField(default="placed")

    class Meta:
        db_table = "orders"


class Entry(models.Model):
    """The work of one step or undo. No constraint prevents a duplicate, so that it would show."""

    order = models.ForeignKey(Order, models.PROTECT)
    action = models.TextField()

    class Meta:
        db_table = "entries"
