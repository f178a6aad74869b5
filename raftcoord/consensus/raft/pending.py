"""What was asked of this node and has no answer yet: bounded, and every caller gets one.

A caller is told one of three things: `applied` with the machine's reply, `refused` (it was not
executed and never will be by this proposal), or `unknown` (it may or may not be executed).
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
    """How a proposal ended.

    index, reply: where "applied", the entry's index and what the machine answered. revision: the
        machine's after the entry.
    error: where "refused" or "unknown".
    """

    kind: Literal["applied", "refused", "unknown"]
    index: int = 0
    reply: Any = None
    error: RaftcoordError | None = None
    revision: int = 0


Done = Callable[[Outcome], None]

NO_LEADER = "no-leader"
OVERLOADED = "overloaded"
STORAGE_FULL = "storage-full"
TOO_LARGE = "too-large"
NOT_NOW = "not-now"
BAD_MEMBER = "bad-member"
TOO_NEW = "too-new"

NO_LEADER_TEXT = "no leader is known here: one is being elected, or this node is cut off"
_REFUSALS: dict[str, Callable[[], RaftcoordError]] = {
    NO_LEADER: lambda: NoLeader(NO_LEADER_TEXT, retry_after=0.1),
    OVERLOADED: lambda: Overloaded("too many commands wait already", retry_after=0.5),
    STORAGE_FULL: lambda: StorageFull(
        "the disk of the leader, or of a majority, is full", retry_after=1.0
    ),
    TOO_LARGE: lambda: BodyTooLarge("a command has at most 2 MiB", limit=2 << 20),
    NOT_NOW: lambda: NotReady(
        "members change one voter at a time, after the last change is committed",
        reason="not-now",
    ),
    BAD_MEMBER: lambda: Malformed(
        "a member has a name of at most 64 bytes and two addresses, host:port each", field="member"
    ),
}


def refused(reason: str, level: int = 0) -> Outcome:
    """Not executed, for one of the reasons above; an unknown word counts as no leader.

    level: the log's, where the command needs a higher one.
    """
    if reason == TOO_NEW:
        text = (
            f"this needs more than feature level {level}, which is the cluster's until all its"
            " nodes are upgraded; /v1/status says who is not"
        )
        return Outcome("refused", error=UpgradeUnfinished(text, level=level))
    return Outcome("refused", error=_REFUSALS.get(reason, _REFUSALS[NO_LEADER])())


def unknown(why: str) -> Outcome:
    """It may or may not be executed."""
    return Outcome("unknown", error=OutcomeUnknown(why))


class Origin(msgspec.Struct, frozen=True):
    """Who forwarded a proposal: the node and its request id."""

    node: str
    id: tuple[int, int]


class Mark(NamedTuple):
    """What a caller knows its proposal by, for logs and traces; and when it came here."""

    text: str
    came: float


class Proposal(msgspec.Struct, frozen=True):
    """One command on its way into the log: of a caller here (`done`) or elsewhere (`origin`).

    gather: it may wait for others, to be one entry with them. parts: those that it was made of.
    mark: where its caller has a name for it.
    """

    payload: bytes
    priority: bool
    done: Done | None = None
    origin: Origin | None = None
    gather: bool = False
    parts: "tuple[Proposal, ...]" = ()
    mark: Mark | None = None


class ProposalQueue:
    """Two bounded queues. The small one is for what keeps the living alive and lets go of
    things (keepalives, releases, cancels), so that load never expires anybody.

    limit: proposals; limit_bytes: their payloads together; each queue has both to itself.
    """

    def __init__(self, limit: int = 20_000, limit_bytes: int = 64 << 20) -> None:
        self._limit = limit
        self._limit_bytes = limit_bytes
        self._queues: tuple[deque[Proposal], deque[Proposal]] = (deque(), deque())
        self._bytes = [0, 0]

    def __len__(self) -> int:
        return len(self._queues[0]) + len(self._queues[1])

    @property
    def size(self) -> int:
        """Bytes of all payloads."""
        return sum(self._bytes)

    def put(self, proposal: Proposal) -> bool:
        """Queue it; False where there is no room."""
        lane = 0 if proposal.priority else 1
        queue = self._queues[lane]
        size = self._bytes[lane] + len(proposal.payload)
        if len(queue) >= self._limit or size > self._limit_bytes:
            return False
        self._bytes[lane] = size
        queue.append(proposal)
        return True

    def take(self, count: int, fits: Callable[[int], bool] | None = None) -> Iterator[Proposal]:
        """Up to `count`, one by one, the small queue first, each in the order of its arrival.

        fits: told the size of the next payload in bytes; where it says no, all that is left stays.
        """
        for lane, queue in enumerate(self._queues):
            while queue and count > 0:
                size = len(queue[0].payload)
                if fits is not None and not fits(size):
                    return
                self._bytes[lane] -= size
                count -= 1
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


class Waiting(msgspec.Struct, frozen=True):
    """A caller whose entry was appended in `term` and is not applied yet."""

    term: int
    done: Done


class WaitingCallers:
    """Callers by the log index of their entries."""

    def __init__(self) -> None:
        self._by_index: dict[int, list[Waiting]] = {}

    def __len__(self) -> int:
        return len(self._by_index)

    def add(self, index: int, term: int, done: Done) -> None:
        """`done` waits for the entry (index, term)."""
        self._by_index.setdefault(index, []).append(Waiting(term, done))

    def applied(
        self, index: int, term: int, reply: Any, revision: int
    ) -> list[tuple[Done, Outcome]]:
        """The entry (index, term) was applied. Another term's entry at this index can never be
        committed any more, so its callers' commands were not executed."""
        callers = self._by_index.pop(index, None)
        if callers is None:
            return []
        outcome = Outcome("applied", index, reply, revision=revision)
        return [
            (caller.done, outcome if caller.term == term else refused(NO_LEADER))
            for caller in callers
        ]

    def superseded(self, index: int, term: int) -> list[tuple[Done, Outcome]]:
        """The first entry of `term` was applied, at `index`. Terms never fall along a log, so no
        entry of an older term can be committed behind it."""
        behind = sorted(
            known
            for known, callers in self._by_index.items()
            if known > index and any(caller.term < term for caller in callers)
        )
        told: list[tuple[Done, Outcome]] = []
        for known in behind:
            callers = self._by_index.pop(known)
            told.extend(
                (caller.done, refused(NO_LEADER)) for caller in callers if caller.term < term
            )
            kept = [caller for caller in callers if caller.term >= term]
            if kept:
                self._by_index[known] = kept
        return told

    def covered(self, index: int) -> list[tuple[Done, Outcome]]:
        """A snapshot up to `index` was installed: what became of these entries is not in it."""
        outcome = unknown("a snapshot was installed over the entry")
        covered = sorted(known for known in self._by_index if known <= index)
        return [(caller.done, outcome) for known in covered for caller in self._by_index.pop(known)]

    def cut(self, index: int) -> list[tuple[Done, Outcome]]:
        """The entries from `index` on were deleted here; another node may still commit them."""
        outcome = unknown("another leader's log replaced the entry here")
        cut = sorted(known for known in self._by_index if known >= index)
        return [(caller.done, outcome) for known in cut for caller in self._by_index.pop(known)]


class _Asked(msgspec.Struct, frozen=True):
    done: Done
    until: float


class AskedLeader:
    """Proposals forwarded to the leader, by request id, in the order they were sent.

    run: a number that no other run of this node, on whatever data folder, has.
    """

    def __init__(self, run: int, patience: float) -> None:
        self._run = run
        self._patience = patience
        self._counter = 0
        self._asked: dict[tuple[int, int], _Asked] = {}

    def __len__(self) -> int:
        return len(self._asked)

    def add(self, done: Done, now: float) -> tuple[int, int]:
        """The id to send with it. Ids of an earlier run of this node never come again."""
        self._counter += 1
        request = (self._run, self._counter)
        self._asked[request] = _Asked(done, now + self._patience)
        return request

    def pop(self, request: tuple[int, int]) -> Done | None:
        """The caller of that request, if it still waits."""
        asked = self._asked.pop(request, None)
        return asked.done if asked is not None else None

    def expired(self, now: float) -> list[Done]:
        """Those whose answer is overdue."""
        late: list[Done] = []
        while self._asked:
            request, asked = next(iter(self._asked.items()))
            if asked.until > now:
                break
            late.append(self._asked.pop(request).done)
        return late

    def drop_all(self) -> list[Done]:
        """The leader is gone: all that were asked of it."""
        dropped = [asked.done for asked in self._asked.values()]
        self._asked.clear()
        return dropped
