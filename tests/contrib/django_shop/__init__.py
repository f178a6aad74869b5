"""The Django project that `tests.contrib.deploying` runs. Only its modules import Django."""

POOL_SIZE = 10
ITEMS = 7
CUSTOMERS = 13
"""Their accounts have the ids 1 to 13."""
REVENUE = 0
"""The id of the shop's own account."""
PRICE = 25


def refusing_step(order: int) -> str | None:
    """Return the step that refuses an order, or None if it is shipped."""
    return {3: "charge", 7: "ship"}.get(order % 10)
