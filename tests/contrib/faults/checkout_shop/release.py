"""The shop's saga, plus a step after the payment, a record of each shipment, and a new wait.

$RELEASE counts up to 0. The wait is added in the last two deployments, as the guide prescribes.
"""

import os

from sqlalchemy import text

import payments
from checkout import checkout, shop

RELEASE = int(os.environ["RELEASE"])


@checkout.step
async def pack(message):
    await payments.call("pack", order=message.meta["order"])


if RELEASE >= -1:
    checkout.wait_for("gift_note", timeout=0.3, optional=True, retired=RELEASE == -1)


@checkout.on_commit(db=shop)
async def hand_over(message, db):
    await db.execute(text("insert into shipments values (:id)"), {"id": message.meta["order"]})
