"""What the reference models forgive; see `safety.allowances` for the rule."""

PRIORITY_LAG = 1_000
"""Milliseconds by which a priority command may overtake an expiry.

Manual: internals/consensus.md: "which delays expiries by at most a second"
"""

BACKLOG_EVENTS = 200
"""Events of one entry from which it may have left due deadlines to the next entry.

Manual: internals/consensus.md: "Hundreds of leases that end at once expire over several commits."
"""

KEY_MEMORY = 600_000
"""Milliseconds after which a request with an idempotency key may be executed again.

Manual: reference/api.md: "A retry after more than 10 minutes is executed as a new request."
"""
