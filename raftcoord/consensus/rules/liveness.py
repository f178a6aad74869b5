"""The time within which a cluster makes progress while a majority is slow but alive.

The bounds hold while a majority of voters can reach each other and sync, however the others
behave. Three waits come on top: the transfer of a snapshot to one of that majority, two syncs for
each further journal file if one lags by several, and the time that a failed leader's last messages
take on a slow or congested link. The simulation demands the bounds in every run. All arguments and
results are seconds:

- `sync`: the slowest journal sync in that majority.
- `round_trip`: the slowest round trip within it, at most `election_timeout`.
- `election_timeout`: the setting `raft.election_timeout`.
"""


def commit_time(*, sync: float, round_trip: float = 0.0) -> float:
    """Return the longest time that a write takes while a member of the majority leads.

    The write is forwarded. It then waits for the follower's window, for the sync that is under way,
    and for its own sync.
    """
    return 3 * sync + 3 * round_trip


def outage_time(*, election_timeout: float, sync: float, round_trip: float = 0.0) -> float:
    """Return the longest time without writes, if the leader fails in any way.

    The followers notice that, and finish their syncs. The votes of an election take two syncs, and
    a voter may first have to record the term. The new leader's no-op takes one sync. Elections are
    random, so no bound is certain: this one allows for a split vote.
    """
    election = 8 * election_timeout + 9 * sync + 7 * round_trip
    return election + commit_time(sync=sync, round_trip=round_trip)


def smallest_steady_ttl(*, sync: float, round_trip: float = 0.0) -> float:
    """Return the smallest ttl that a holder keeps as long as no leader fails.

    The Python client leaves a node that does not respond to a renewal within a sixth of the ttl.
    """
    return 6 * commit_time(sync=sync, round_trip=round_trip)


def smallest_ttl(*, election_timeout: float, sync: float, round_trip: float = 0.0) -> float:
    """Return the smallest ttl that a holder keeps through the longest outage.

    The Python client renews after a third of the ttl, and may spend a sixth on a silent node.
    """
    return 2 * outage_time(election_timeout=election_timeout, sync=sync, round_trip=round_trip)
