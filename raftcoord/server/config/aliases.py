"""Alternative public names that remain valid, each mapped to its documented name."""

from typing import Final

KEY_ALIASES: Final = {
    "limits.patience": "limits.target_latency",
    "limits.commands": "limits.max_pending_commands",
    "limits.waiting": "limits.max_lock_waiters",
}
"""Accepted in the file, in the environment and as flags."""

METRIC_ALIASES: Final = {
    "raftcoord_leads": "raftcoord_is_leader",
    "raftcoord_taken_at_once": "raftcoord_concurrency_limit",
}
"""Both names are exported, with the same samples."""

FLAG_ALIASES: Final = {"--anyway": "--force"}


def aliases_of(name: str) -> list[str]:
    """Return the aliases of a metric or flag."""
    return [alias for alias, target in (METRIC_ALIASES | FLAG_ALIASES).items() if target == name]
