"""Proposals that the leader lets wait a moment for others of their kind, to be one entry with them.

Each node gathers the keepalives of its callers; with many nodes the leader would still append, and
a majority sync, an entry for each of them every time. Here they wait for `PATIENCE` at most, and
not at all where something is due: nobody who asked in time may end to save a sync.
"""

from collections.abc import Callable, Iterable, Iterator

from raftcoord.consensus.raft.pending import Proposal

PATIENCE = 0.05
"""Seconds."""
LIMIT = 10_000
"""Proposals that wait at once."""
BUNDLE = 8_192
"""Bytes of the payloads of one entry, so that applying it holds nobody up for long."""

Merge = Callable[[list[bytes]], bytes | None]
"""Makes one command of several, whose answer is each one's answer; None where that cannot be."""


class KeepaliveBatcher:
    """The proposals that wait. merge: None where every one is to be an entry of its own."""

    def __init__(self, merge: Merge | None) -> None:
        self._merge = merge
        self._waiting: list[Proposal] = []
        self.ripe_at: float | None = None

    def __len__(self) -> int:
        return len(self._waiting)

    def put(self, proposal: Proposal, now: float) -> bool:
        """Let it wait from `now` on, seconds; False where there is no room."""
        if len(self._waiting) >= LIMIT:
            return False
        if self.ripe_at is None:
            self.ripe_at = now if self._merge is None else now + PATIENCE
        self._waiting.append(proposal)
        return True

    def is_ripe(self, now: float) -> bool:
        """Whether one has waited long enough."""
        return self.ripe_at is not None and self.ripe_at <= now

    def take(self) -> list[Proposal]:
        """All of them, each as it came."""
        taken, self._waiting, self.ripe_at = self._waiting, [], None
        return taken

    def bundles(self) -> Iterator[Proposal]:
        """All of them, those that fit together as one."""
        bundle: list[Proposal] = []
        size = 0
        for proposal in self.take():
            size += len(proposal.payload)
            if bundle and size > BUNDLE:
                yield from self._tied(bundle)
                bundle, size = [], len(proposal.payload)
            bundle.append(proposal)
        yield from self._tied(bundle)

    def _tied(self, bundle: list[Proposal]) -> Iterable[Proposal]:
        if len(bundle) < 2 or self._merge is None:
            return bundle
        payload = self._merge([proposal.payload for proposal in bundle])
        return bundle if payload is None else (Proposal(payload, True, parts=tuple(bundle)),)
