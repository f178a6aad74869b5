"""The entries that a new leader appends right after its no-op, before it serves any request.

- A cluster's **first command** sets its numbers apart from those of other clusters. Members that
  start with `--init` or from a backup share nothing random, so the first leader draws the number.
- A log below `Features.lowest` is **raised** to that level, because the server works with no lower
  one. This takes only a majority: a member that lacks the level is refused in any case. But the
  rise is irreversible, so no node begins it while it knows that such a member is running.

The first command precedes every rise, and may need a higher level than `lowest`. The log then rises
to that level, so that a member that cannot apply the command is told to upgrade.
"""

from itertools import islice

from raftcoord.consensus.raft.core import HEADER, REGULAR, Core, stamp
from raftcoord.consensus.rules.replication import Entry


def open_term(core: Core) -> tuple[int, int]:
    """Append the entries that the log lacks. Return (index, level) of the raise, or (0, 0)."""
    features = core.settings.features
    if features is None:
        return 0, 0
    level = features.lowest
    # A log begins in term 0 until it is compacted, also after a restore.
    if core.settings.founding is not None and core.entries[0][2] == 0:
        if (first := first_command(core)) is not None:
            payload = first[0][HEADER:]
        else:
            payload = core.settings.founding(int.from_bytes(core.environment.random_bytes(6)))
            _append(core, payload)
        level = max(level, features.needed(payload))
    # The log may have an earlier raise that is not applied yet. A second one changes nothing.
    if core.machine.level >= level:
        return 0, 0
    return _append(core, features.raising(level)), level


def would_strand_member(core: Core) -> bool:
    """Return whether this node, as leader, would raise the log beyond a running member's reach."""
    features = core.settings.features
    if features is None or core.machine.level >= features.lowest:
        return False
    if core.history.current.members.keys().isdisjoint(core.net.just_refused("release")):
        return False
    # After a restart, the log can have a rise that this node has not applied yet.
    payloads = (command[HEADER:] for command, _, _ in core.entries if command[:1] == REGULAR)
    return all(features.needed(payload) < features.lowest for payload in payloads)


def first_command(core: Core) -> Entry | None:
    """Return the first entry with a command that the log still has."""
    entries = islice(core.entries, 1, None)
    return next((entry for entry in entries if entry[0][:1] == REGULAR), None)


def _append(core: Core, payload: bytes) -> int:
    index = core.log.last_index + 1
    core.noop_index = index  # reads and proposals wait for this entry
    core.add_entry(stamp(REGULAR, core.hooks.leader_time(), payload), index, core.term)
    return index
