"""Initial state of a new cluster that is restored from another cluster's backup.

The original cluster may have continued after the backup, or may still be running. All numbers that
clients compare (tokens, versions, ids, revisions) therefore start `LEAP` higher, far above any that
clients have seen.

- Dropped: sessions, locks, waits, ring members with a session, and the stored replies to requests
  of the original nodes.
- Kept: rings and their other members, decided transactions that are not applied everywhere,
  election values, claimed slots, and access control.

If the tail of the log may be uncommitted, there are two states: with and without the tail.
Transactions come from the state without it, because the original cluster may have sent participants
a different decision. The rest comes from the state with it, so that a claimed slot is not granted
twice and a revoked permission stays revoked.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftcoord.machine.machine import Machine
from raftcoord.machine.store import snapshot
from raftcoord.machine.store.feed import Feed

LEAP: Final = 1 << 32
_COUNTERS: Final = ("session", "token", "transaction", "ring")


class Begun(NamedTuple):
    """Snapshot, first log index and cluster time of a new cluster."""

    chunks: Iterator[bytes]
    applied: int
    clock: int


class Successor(Machine):
    """State machine that converts a restored backup into the state of a new cluster."""

    def begin_after(self, clusters: Sequence[str], certain: "Successor | None" = None) -> Begun:
        """Return the initial state of a new cluster, allowing for earlier forks of this state.

        Args:
            clusters: the original cluster, then each abandoned cluster that was restored from this
                state. The new cluster issues higher numbers than all of them.
            certain: as for `fork_cluster`.
        """
        first = self.fork_cluster(clusters[0], certain)
        if len(clusters) == 1:
            return Begun(first, self.applied, self.clock)
        heir = Successor()
        heir.restore(first)
        return heir.begin_after(clusters[1:])

    def fork_cluster(self, ancestor: str, certain: "Successor | None" = None) -> Iterator[bytes]:
        """Return the new cluster's initial snapshot, for `Machine.restore`.

        Afterwards `applied` is the index of that cluster's first entry, and this object must not be
        used otherwise.

        Args:
            ancestor: the original cluster.
            certain: its state without the possibly uncommitted entries; None if there are none.
        """
        ledger = self._ledger
        certain = certain or self
        transactions = certain.transactions
        transactions.lose(ancestor, ledger.counters.get("transaction", 0) + LEAP)
        certain._ledger.seal()
        self.rings.fork_cluster(LEAP)
        self.elections.end_all("restored")
        for counter in _COUNTERS:
            ledger.counters[counter] = ledger.counters.get(counter, 0) + LEAP
        ledger.seal()
        feed = Feed()
        self.applied += LEAP
        feed.forgotten = self.revision
        kept = (
            self.elections.table,
            self.elections.vacancies,
            self.once.table,
            self.rings.table,
            self.rings.members,
            self.rings.handoff.parts,
            transactions.table,
            transactions.lost,
            transactions.callbacks.table,
            certain.simple.latest,
            certain.simple.values,
            self.access.roles,
            self.access.identities,
            self.access.credentials,
        )
        armed = {
            key: due
            for kind, state in (("transaction", certain), ("election", self), ("slot", self))
            for key, due in state._deadlines.armed.items()
            if key[0] == kind
        }
        return snapshot.pack(
            ledger.clock, self.applied, ledger.digest, ledger.counters, kept, armed, feed
        )
