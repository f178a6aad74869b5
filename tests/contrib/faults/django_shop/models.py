"""The shop's stock and orders."""

from django.db import models


class Part(models.Model):
    pieces = models.IntegerField()

    class Meta:
        db_table = "parts"


class Order(models.Model):
    """An order, whose state goes from "placed" to "shipped" or "cancelled".

    `release` is that of the web server that has placed it.
    """

    part = models.ForeignKey(Part, models.PROTECT)
    card = models.TextField()
    release = models.IntegerField()
    state = models.TextField(default="placed")
    reason = models.TextField(null=True)

    class Meta:
        db_table = "orders"


class Entry(models.Model):
    """The work of a function with `db=`. No constraint prevents a duplicate, so that it shows."""

    order = models.ForeignKey(Order, models.PROTECT)
    action = models.TextField()

    class Meta:
        db_table = "entries"
