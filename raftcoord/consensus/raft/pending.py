"""Bounded collections of unfinished proposals, and their outcomes.

Every proposal ends in one of three ways: `applied`, with the machine's reply; `refused`, if it was
not and never will be executed; or `unknown`, if it may or may not be executed.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Literal, NamedTuple

import msgspec

from raftcoord.errors import (
    BodyTooLarge,
    Malformed,
    NoLeader,
    NotReady,
    OutcomeUnknown,
    Overloaded,
    RaftcoordError,
    StorageFull,
    UpgradeUnfinished,
)


class Outcome(msgspec.Struct, frozen=True, gc=False):
    """Result of a proposal.

    Attributes:
        index: the entry's log index, if applied.
        reply: the machine's reply, if applied.
        error: the reason, if refused or unknown.
        revision: the machine's revision after the entry.
    """

    kind: Literal["applied", "refused", "unknown"]
    index: int = 0
    reply: Any = None
    error: RaftcoordError | None = None
    revision: int = 0


Done = Callable[[Outcome], None]

NO_LEADER = "no-leader"
NO_DISK = "no-disk"
OVERLOADED = "overloaded"
STORAGE_FULL = "storage-full"
TOO_LARGE = "too-large"
NOT_NOW = "not-now"
BAD_MEMBER = "bad-member"
TOO_NEW = "too-new"

NO_LEADER_TEXT = "no leader is known here: one is being elected, or this node is cut off"
_REFUSALS: dict[str, Callable[[], RaftcoordError]] = {
    NO_LEADER: lambda: NoLeader(NO_LEADER_TEXT, retry_after=0.1),
    NO_DISK: lambda: NotReady(
        "the disk of this node is full or hangs; use another node", reason="disk", retry_after=0.1
    ),
    OVERLOADED: lambda: Overloaded("too many pending commands; retry later", retry_after=0.5),
    STORAGE_FULL: lambda: StorageFull(
        "the disk of the leader, or of a majority, is full", retry_after=1.0
    ),
    TOO_LARGE: lambda: BodyTooLarge("the command exceeds the limit of 2 MiB", limit=2 << 20),
    NOT_NOW: lambda: NotReady(
        "change one voter at a time, and wait until the previous change is committed",
        reason="not-now",
    ),
    BAD_MEMBER: lambda: Malformed(
        "a member needs a name of at most 64 bytes and two host:port addresses", field="member"
    ),
}


def refused(reason: str, level: int = 0) -> Outcome:
    """Return the outcome of a rejected proposal.

    Args:
        reason: one of the constants above. An unknown reason is treated as NO_LEADER.
        level: the log's feature level, for TOO_NEW.
    """
    if reason == TOO_NEW:
        text = (
            f"this needs more than feature level {level}, the cluster's level until all its"
            " nodes are upgraded; /v1/status shows which are not"
        )
        return Outcome("refused", error=UpgradeUnfinished(text, level=level))
    return Outcome("refused", error=_REFUSALS.get(reason, _REFUSALS[NO_LEADER])())


def unknown(why: str) -> Outcome:
    """Return the outcome of a proposal that may or may not be executed."""
    return Outcome("unknown", error=OutcomeUnknown(why))


class Origin(msgspec.Struct, frozen=True):
    """The node that forwarded a proposal, and its request id."""

    node: str
    id: tuple[int, int]


class Mark(NamedTuple):
    """A proposal's label for logs and traces, and its arrival time at this node."""

    text: str
    received_at: float


class Proposal(msgspec.Struct, frozen=True):
    """Command that has not been appended yet.

    Attributes:
        done: callback of a local proposer.
        origin: sender of a forwarded proposal.
        mark: the proposer's label, if any.
    """

    payload: bytes
    priority: bool
    done: Done | None = None
    origin: Origin | None = None
    mark: Mark | None = None


class ProposalQueue:
    """Pair of bounded queues: one for priority proposals, one for all others.

    Keepalives, releases and cancellations have priority, so that load never expires a session.

    Args:
        limit: maximum proposals per queue.
        limit_bytes: maximum payload bytes per queue.

    Attributes:
        count: proposals in both queues.
    """

    def __init__(self, limit: int = 20_000, limit_bytes: int = 64 << 20) -> None:
        self._limit = limit
        self._limit_bytes = limit_bytes
        self._queues: tuple[deque[Proposal], deque[Proposal]] = (deque(), deque())
        self._bytes = [0, 0]
        self.count = 0

    @property
    def size(self) -> int:
        """Bytes of all payloads."""
        return sum(self._bytes)

    def put(self, proposal: Proposal) -> bool:
        """Add a proposal. Return False if its queue is full."""
        lane = 0 if proposal.priority else 1
        queue = self._queues[lane]
        size = self._bytes[lane] + len(proposal.payload)
        if len(queue) >= self._limit or size > self._limit_bytes:
            return False
        self._bytes[lane] = size
        queue.append(proposal)
        self.count += 1
        return True

    def take(self, limit: int, fits: Callable[[int], bool] | None = None) -> Iterator[Proposal]:
        """Remove and yield up to `limit` proposals: priority first, then by arrival.

        Args:
            fits: receives the next payload's size in bytes. If it returns False, the remaining
                proposals stay queued.
        """
        for lane, queue in enumerate(self._queues):
            while queue and limit > 0:
                size = len(queue[0].payload)
                if fits is not None and not fits(size):
                    return
                self._bytes[lane] -= size
                self.count -= 1
                limit -= 1
                yield queue.popleft()


class Backlog:
    """Sizes of the entries that a leader has appended for clients and not yet committed.

    An entry holds up to 256 commands, so the number of entries alone does not bound the memory.

    Attributes:
        size: bytes of all these entries.
    """

    def __init__(self) -> None:
        self.size = 0
        self._entries: deque[tuple[int, int]] = deque()

    def add(self, index: int, size: int) -> None:
        """Count a new entry."""
        self._entries.append((index, size))
        self.size += size

    def commit(self, index: int) -> None:
        """Stop counting the entries up to `index`."""
        while self._entries and self._entries[0][0] <= index:
            self.size -= self._entries.popleft()[1]


class _Waiter(msgspec.Struct, frozen=True):
    """Callback for an entry that was appended in `term` and is not applied yet."""

    term: int
    done: Done


class WaitingCallers:
    """Proposers' callbacks by log index. Resolving them returns (callback, outcome) pairs."""

    def __init__(self) -> None:
        self._by_index: dict[int, list[_Waiter]] = {}

    def __len__(self) -> int:
        return len(self._by_index)

    def add(self, index: int, term: int, done: Done) -> None:
        """Register `done` for the entry (index, term)."""
        self._by_index.setdefault(index, []).append(_Waiter(term, done))

    def applied(
        self, index: int, term: int, reply: Any, revision: int
    ) -> list[tuple[Done, Outcome]]:
        """Resolve the callers at `index` after the entry (index, term) was applied.

        Callers from another term are refused: their entry at this index can never commit.
        """
        callers = self._by_index.pop(index, None)
        if callers is None:
            return []
        outcome = Outcome("applied", index, reply, revision=revision)
        return [
            (caller.done, outcome if caller.term == term else refused(NO_LEADER))
            for caller in callers
        ]

    def superseded(self, index: int, term: int) -> list[tuple[Done, Outcome]]:
        """Refuse callers from older terms after the first entry of `term` was applied at `index`.

        Terms never decrease along a log, so no older entry can commit at a later index.
        """
        later = sorted(
            known
            for known, callers in self._by_index.items()
            if known > index and any(caller.term < term for caller in callers)
        )
        resolved: list[tuple[Done, Outcome]] = []
        for known in later:
            callers = self._by_index.pop(known)
            resolved.extend(
                (caller.done, refused(NO_LEADER)) for caller in callers if caller.term < term
            )
            kept = [caller for caller in callers if caller.term >= term]
            if kept:
                self._by_index[known] = kept
        return resolved

    def covered(self, index: int) -> list[tuple[Done, Outcome]]:
        """Resolve callers up to `index` as unknown: an installed snapshot contains no replies."""
        outcome = unknown("a snapshot was installed over the entry")
        covered = sorted(known for known in self._by_index if known <= index)
        return [(caller.done, outcome) for known in covered for caller in self._by_index.pop(known)]

    def cut(self, index: int) -> list[tuple[Done, Outcome]]:
        """Resolve callers from `index` on as unknown: another node may commit the lost entries."""
        outcome = unknown("another leader's log replaced the entry here")
        cut = sorted(known for known in self._by_index if known >= index)
        return [(caller.done, outcome) for known in cut for caller in self._by_index.pop(known)]


class _Forwarded(msgspec.Struct, frozen=True):
    done: Done
    until: float


class ForwardedProposals:
    """Proposals forwarded to the leader, by request id, in sending order.

    Args:
        run: a number unique to this process among all runs and incarnations of the node.
        timeout: seconds to wait for the leader's response.
    """

    def __init__(self, run: int, timeout: float) -> None:
        self._run = run
        self._timeout = timeout
        self._counter = 0
        self._requests: dict[tuple[int, int], _Forwarded] = {}

    def __len__(self) -> int:
        return len(self._requests)

    def add(self, done: Done, now: float) -> tuple[int, int]:
        """Register a callback and return a request id that is unique across restarts."""
        self._counter += 1
        request = (self._run, self._counter)
        self._requests[request] = _Forwarded(done, now + self._timeout)
        return request

    def pop(self, request: tuple[int, int]) -> Done | None:
        """Remove and return the callback of a request, or None if it is not pending."""
        pending = self._requests.pop(request, None)
        return pending.done if pending is not None else None

    def expired(self, now: float) -> list[Done]:
        """Remove and return the callbacks of requests that have timed out."""
        late: list[Done] = []
        while self._requests:
            request, pending = next(iter(self._requests.items()))
            if pending.until > now:
                break
            late.append(self._requests.pop(request).done)
        return late

    def drop_all(self) -> list[Done]:
        """Remove and return all callbacks."""
        dropped = [pending.done for pending in self._requests.values()]
        self._requests.clear()
        return dropped
