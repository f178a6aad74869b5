"""Merging of keepalive proposals at the leader.

Each node batches the keepalives of its own clients, but the leader would still append, and a
majority sync, one entry per node. So the leader holds these proposals for up to `MAX_DELAY` and
merges them. They are appended at once if a timer is due: saving a sync must not expire a session
that was renewed in time.
"""

from collections.abc import Callable, Iterable, Iterator

from raftcoord.consensus.raft.pending import Proposal

MAX_DELAY = 0.05
"""Seconds that a proposal may wait."""
LIMIT = 10_000
"""Maximum number of waiting proposals."""
MAX_MERGED_BYTES = 8_192
"""Maximum payload bytes merged into one entry, which keeps applying it short."""

Merge = Callable[[list[bytes]], bytes | None]
"""Merges commands into one with a reply that suits them all. Returns None if that is impossible."""


class KeepaliveBatcher:
    """Proposals waiting to be merged. If `merge` is None, each becomes its own entry."""

    def __init__(self, merge: Merge | None) -> None:
        self._merge = merge
        self._waiting: list[Proposal] = []
        self.due_at: float | None = None

    def __len__(self) -> int:
        return len(self._waiting)

    def put(self, proposal: Proposal, now: float) -> bool:
        """Add a proposal at the monotonic time `now`. Return False if the batcher is full."""
        if len(self._waiting) >= LIMIT:
            return False
        if self.due_at is None:
            self.due_at = now if self._merge is None else now + MAX_DELAY
        self._waiting.append(proposal)
        return True

    def is_due(self, now: float) -> bool:
        """Return whether the oldest proposal has waited long enough."""
        return self.due_at is not None and self.due_at <= now

    def drain(self) -> list[Proposal]:
        """Remove and return all proposals, unmerged."""
        taken, self._waiting, self.due_at = self._waiting, [], None
        return taken

    def drain_merged(self) -> Iterator[Proposal]:
        """Remove and yield all proposals, merged as far as possible."""
        bundle: list[Proposal] = []
        size = 0
        for proposal in self.drain():
            size += len(proposal.payload)
            if bundle and size > MAX_MERGED_BYTES:
                yield from self._merged(bundle)
                bundle, size = [], len(proposal.payload)
            bundle.append(proposal)
        yield from self._merged(bundle)

    def _merged(self, bundle: list[Proposal]) -> Iterable[Proposal]:
        if len(bundle) < 2 or self._merge is None:
            return bundle
        payload = self._merge([proposal.payload for proposal in bundle])
        return bundle if payload is None else (Proposal(payload, True, parts=tuple(bundle)),)
