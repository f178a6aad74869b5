"""Log lines about slow commits and missing leaders, checked a few times a second."""

import logging
from typing import Final

from raftcoord.consensus.raft.core import HEADER, LEADER, REGULAR, time_of
from raftcoord.consensus.raft.raft import Raft
from raftcoord.consensus.slowness import RateLimitedLogger

_log = logging.getLogger("raftcoord.node")

MAX_NAMED_REQUESTS: Final = 5
"""Maximum requests named in one line."""


WARN_AFTER: Final = 5.0
"""Seconds without a leader until the first warning."""
REPEAT_INTERVAL: Final = 60.0
"""Seconds between warnings about a missing leader."""


class LeaderlessLog:
    """Warning that the node has had no leader for `WARN_AFTER` seconds, repeated every minute."""

    def __init__(self) -> None:
        self._due = WARN_AFTER

    def check(self, raft: Raft) -> None:
        """Log the warning if it is due, and survey the voters for the cause."""
        core, lasted = raft.core, raft.elections.leaderless()
        if lasted > core.settings.election_min:
            raft.surveys.send(core.voters - {core.me})
        if lasted < WARN_AFTER:
            self._due = WARN_AFTER
        elif lasted >= self._due:
            self._due = lasted + REPEAT_INTERVAL
            _log.warning("%s has found no leader for %.0f s; %s", core.me, lasted, _cause(raft))


def _cause(raft: Raft) -> str:
    """Return what a node knows about the cause of its missing leader."""
    core = raft.core
    unreached = core.net.unreached()
    serving = raft.surveys.serving_without_me()
    # No leader tells a node of its removal. But a member that serves reports each voter that is
    # connected to it. It never reports a learner, which may merely be cut off from the leader.
    if serving and (core.is_voter() or not unreached):
        return (
            f"it seems to have been removed, because the cluster works without it according to"
            f" {', '.join(serving)}. If `raftcoord cluster show` there does not list it, stop it."
            " To add it again, move its data away and start it with `serve --join`"
        )
    missing = ", ".join(unreached) or "none"
    syncs = raft.surveys.sync_times() | {core.me: core.sync_seconds}
    disks = ", ".join(f"{name} {syncs[name] * 1000:.0f} ms" for name in sorted(syncs))
    return f"not connected: {missing}; disk syncs: {disks}"


class StalledCommitLog:
    """Warning, once per entry, about a stalled commit, with its requests and the lagging voters.

    Args:
        slow: seconds at which an entry counts as stalled; 0 disables the warning.
    """

    def __init__(self, slow: float) -> None:
        self._slow = slow or float("inf")
        self._reported = 0
        self._lines = RateLimitedLogger()

    def check(self, raft: Raft) -> None:
        """Log the warning if the first uncommitted entry has waited too long."""
        first = raft.core.commit + 1
        if raft.core.role != LEADER or first == self._reported or first > raft.core.log.last_index:
            return
        entry = raft.core.entry_at(first)
        written = 0 if entry is None else time_of(entry[0])
        waited = (raft.proposals.cluster_time() - written) / 1000 + raft.proposals.stopped_seconds()
        if not written or waited < self._slow:  # a leader's no-op carries no time
            return
        self._reported = first
        if self._lines.passes(raft.core.now()):
            about = {
                "seconds": round(waited, 3),
                "entry": first,
                "entries": raft.core.log.last_index - raft.core.commit,
                "missing_at": ",".join(_lagging_voters(raft, first)),
                "requests": ",".join(_requests(raft, first)),
            }
            self._lines.say(logging.WARNING, "entries wait for a majority", about)


def _lagging_voters(raft: Raft, index: int) -> list[str]:
    """Return the voters that have not acknowledged the entry at `index`."""
    held = {name: follower.match_index for name, follower in raft.core.followers.items()}
    held[raft.core.me] = raft.core.log.synced_index
    return sorted(name for name in raft.core.voters if held.get(name, 0) < index)


def _requests(raft: Raft, first: int) -> list[str]:
    """Return the request names of the first few entries from `first` on."""
    found = []
    for index in range(first, min(first + MAX_NAMED_REQUESTS, raft.core.log.last_index + 1)):
        entry = raft.core.entry_at(index)
        if entry is not None and entry[0][:1] == REGULAR:
            mark, _ = raft.proposals.marked.get(index, (None, 0.0))
            found.append(raft.proposals.name_of(entry[0][HEADER:], mark))
    return [name for name in found if name]
