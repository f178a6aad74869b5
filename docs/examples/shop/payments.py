"""A stand-in for a payment provider. Replace it with calls to your provider's API.

Like a real provider, it commits by itself, so no rollback in the shop takes a payment back. Of two
concurrent calls with a new key, one fails on the primary key, and its retry finds the payment.
"""

from decimal import Decimal

from database import Payment, sessions


async def charge(key: str, account: str, amount: Decimal) -> bool:
    """Charge an account once for each key. Return False if the key is declined or refunded."""
    async with sessions() as db, db.begin():
        payment = await db.get(Payment, key)
        if payment is None:
            status = "declined" if account == "poor" else "charged"
            payment = Payment(key=key, status=status, account=account, amount=amount)
            db.add(payment)
    return payment.status == "charged"


async def refund(key: str) -> None:
    """Refund a key's payment, if there is one. Record the key anyway: its charge may be late."""
    async with sessions() as db, db.begin():
        await db.merge(Payment(key=key, status="refunded"))
