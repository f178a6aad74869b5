"""The Django project that `tests.contrib.faults.deploying` runs. Only its modules import Django.

`upgrading` also runs it with raftcoord's latest release, so it may use only names that exist there.
"""

POOL_SIZE = 10
PARTS = 7
"""Those with the ids 0 to 6 have enough pieces for all orders."""
SOLD_OUT_PART = PARTS
_KINDS = {
    1: "lossy",
    3: "declined",
    5: "sold out",
    7: "silent",
    11: "lossy",
    13: "declined",
    15: "sold out",
    17: "hanging",
}


def kind_of(order: int) -> str:
    """Return an order's kind, which is also its card.

    - `good`: the provider charges and responds.
    - `lossy`: it charges, and closes the connection instead of its first response.
    - `silent`: it charges, and closes each connection, until the step has no attempts left.
    - `hanging`: it charges and never responds, so the run times out.
    - `declined`: it declines the card.
    - `sold out`: the order's part has no pieces.
    """
    return _KINDS.get(order % 20, "good")
