"""When a voter's disk is too slow to rely on, according to the bounds in `liveness`.

Fast voters hide a slow one, because a write waits only for a majority. If one of them stops, every
write can wait for the slow disk, and clients lose their leases although the cluster still commits.
"""

from collections.abc import Iterable
from math import inf
from typing import Final

from raftcoord.consensus.rules.liveness import outage_time, smallest_steady_ttl, smallest_ttl

DEFAULT_TTL: Final = 15.0
"""Seconds of the Python client's default lease, which a planned stop must not end."""


def supported_ttl(sync: float) -> float:
    """Return the smallest ttl that survives a planned stop, if the remaining majority has `sync`.

    A leader that stops hands over, so no election timeout passes.
    """
    return max(smallest_steady_ttl(sync=sync), smallest_ttl(election_timeout=0, sync=sync))


def is_slow(sync: float | None, ttl: float = DEFAULT_TTL) -> bool:
    """Return whether a majority with this sync time endangers leases of `ttl` seconds.

    Args:
        sync: None if it is unknown, which counts as fast.
    """
    return sync is not None and supported_ttl(sync) > ttl


def delays_elections(sync: float, election_timeout: float) -> bool:
    """Return whether syncs add more to a failover than the election timeouts do."""
    by_timeouts = outage_time(election_timeout=election_timeout, sync=0)
    return outage_time(election_timeout=0, sync=sync) > by_timeouts


def majority_sync(syncs: Iterable[float], voters: int) -> float:
    """Return the slowest sync time in the fastest majority; infinity if there is no majority.

    Args:
        syncs: those of the voters that are reachable.
        voters: the number of all voters.
    """
    return min(sorted(syncs)[voters // 2 :], default=inf)
