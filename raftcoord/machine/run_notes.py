"""Notes on the unfinished runs of `Saga`s, which a snapshot carries beside the replicated state.

Health needs the time at which each run last advanced. The replicated state lacks it, and a table
for it would cost every step a write. Each node's gateway therefore notes the times as it applies
the entries; see `server.runs.notes`. But a node that starts from a snapshot never applies
the entries before it. It could ask its peers, but they may have restarted too.

So a node writes its notes into each snapshot, and the node that loads the snapshot continues them.
They depend on the log alone, except that the time of an entry can be noted up to a second late. No
command reads them, the digest does not cover them, and backups omit them.

The notes also have the time at which each unfinished transaction entered its state, for the same
reasons; see `server.gateway.transaction_ages`.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from msgspec import Raw, Struct
from msgspec.msgpack import Decoder
from msgspec.structs import replace


class RunTimes(Struct, array_like=True, gc=False):
    """Cluster times of one run. Snapshots store it as an array, so add a field only at the end.

    Attributes:
        prefixes: `SagaRuns.prefixes`.
        changed: its last vote, decision, acknowledgement or release.
        advanced: the last end of a step or an undo that succeeded or refused.
        due: when it had become due for its current holder.
        retried: the first request to retry it after a failure.
        deaths: holders that have lost its lock without a release, since a function last ended.
        first_death: the first of those.
        holders: the grants of its lock so far; None if this node has not applied all its entries.
        lease: milliseconds of the lease of its last grant.
        grace: milliseconds for which it is left to its caller; 0 if it was begun for workers.
        rests_until: no worker gets it earlier.
        idle_holders: holders since a function last ended or failed, including the current one.
        failures: `SagaRuns.failures` at its last release.
        is_locked_after_decision: its lock is known to have been granted since the decision.
        granted: the last grant of its lock.
        attempt_timeout: seconds that this holder allows each attempt; 0 if it has named none.
        hung_since: the start of the longest attempt that one of the `deaths` has ended.
        hung_for: milliseconds of that attempt.
    """

    prefixes: list[str]
    changed: int
    advanced: int
    due: int
    retried: int
    deaths: int = 0
    first_death: int = 0
    holders: int | None = None
    lease: int = 0
    grace: int = 0
    rests_until: int = 0
    idle_holders: int = 0
    failures: int = 0
    is_locked_after_decision: bool = False
    granted: int = 0
    attempt_timeout: float = 0.0
    hung_since: int = 0
    hung_for: int = 0


_HEAD: Final = "run-notes"
_TIMES: Final = "run-times"
_SERVED: Final = "served-sagas"
_ENTERED: Final = "transaction-times"
_COMPLETE_SINCE: Final = "complete-since"

READERS: Final[Mapping[str, Callable[[Raw], list[tuple[Any, Any]]]]] = {
    _HEAD: Decoder(list[tuple[str, int]]).decode,
    _TIMES: Decoder(list[tuple[int, RunTimes]]).decode,
    _SERVED: Decoder(list[tuple[str, int]]).decode,
    _ENTERED: Decoder(list[tuple[int, int]]).decode,
}
"""The decoder of a batch of rows, for each section that the notes have in a snapshot."""


class RunNotes(NamedTuple):
    """All that a node has noted about runs, up to its last entry.

    Attributes:
        complete_since: cluster time from which the notes cover every entry.
        times: by the run's id. A run that has not changed since `complete_since` can be missing.
        served: by `server.runs.notes.pool`, when its workers last took a run that had waited.
        entered: by a transaction's id, when it was decided, or else ended a wait, or else began.
            One with none of these since `complete_since` is missing, and a finished one may stay.
    """

    complete_since: int
    times: dict[int, RunTimes]
    served: dict[str, int]
    entered: dict[int, int]

    def sections(self) -> dict[str, Iterable[tuple[Any, Any]]]:
        """Return the rows of each section of a snapshot."""
        # A worker concludes from `holders` that no other process has executed a step. That must not
        # rest on another node's notes, which no digest checks.
        times = ((number, replace(one, holders=None)) for number, one in self.times.items())
        return {
            _HEAD: [(_COMPLETE_SINCE, self.complete_since)],
            _TIMES: times,
            _SERVED: self.served.items(),
            _ENTERED: self.entered.items(),
        }


def notes_in(sections: Mapping[str, dict[Any, Any]]) -> RunNotes | None:
    """Return the notes in the decoded sections of a snapshot, or None if it has none."""
    complete_since = sections[_HEAD].get(_COMPLETE_SINCE)
    if complete_since is None:
        return None
    return RunNotes(
        complete_since, times=sections[_TIMES], served=sections[_SERVED], entered=sections[_ENTERED]
    )
