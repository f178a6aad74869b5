"""Values of `meta["poller"]`, which the metrics, the command line and the console read alike."""

from typing import Any

HEALTHY = {"keys": 40, "failing": 0, "overdue": 0}
FAILING = {"keys": 30, "failing": 3, "overdue": 1, "error": "key acme: OSError: down"}
UNLISTED = HEALTHY | {"keys": 0, "listing_fails": True, "error": "listing: OSError: down"}

NO_STATUS: list[Any] = [None, True, 7, "keys", ["keys"], {}, {"failing": 3}]
"""A member with one of these is not the worker of a poller."""
INVALID = [
    dict.fromkeys(("keys", "failing", "overdue"), count) | {"listing_fails": 1, "error": [count]}
    for count in (None, True, -1, 1.5, 1e308, 2**63 - 1, "3", [3], {"toString": 3})
]
"""Statuses in which every field counts as absent."""
