"""What a new cluster begins with that is made from a backup of another.

The other one may have gone on after the backup, or go on still. So everything that clients compare
(tokens, versions, ids, revisions) begins `LEAP` higher, far above whatever they can have seen. What
somebody held or waited for when the backup was made is his no more: sessions, locks, waits, and
members that came with a session are left out, and so are the answers that were kept for requests
of the other cluster's nodes. What nobody has to be there for stays: rings and their members, what
was decided and is not carried out everywhere, the values of elections, slots that were claimed, and
who may do what.

Where the end of the state's log may not have been committed, there are two states: one with that
end and one without. What became of a transaction is taken from the one without: the old cluster may
have decided otherwise, and told the participants. Everything else is taken from the one with it: a
slot that somebody was told is his is not given out again, a right that was revoked stays so.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from raftcoord.machine.machine import Machine
from raftcoord.machine.store import snapshot
from raftcoord.machine.store.feed import Feed

LEAP: Final = 1 << 32
_COUNTERS: Final = ("session", "token", "transaction", "ring")


class Begun(NamedTuple):
    """A new cluster's first state, the index of its first entry, and its time."""

    chunks: Iterator[bytes]
    applied: int
    clock: int


class Successor(Machine):
    """The state of a backup, once it is restored, on its way into a new cluster."""

    def begin_after(self, clusters: Sequence[str], certain: "Successor | None" = None) -> Begun:
        """The new cluster's first state, where it is not the first that comes of this one.

        Args:
            clusters: that of the state, and those that began with it since and are given up as
                well: what each of them gave out is below all that the new one will.
            certain: as for `fork_cluster`.
        """
        first = self.fork_cluster(clusters[0], certain)
        if len(clusters) == 1:
            return Begun(first, self.applied, self.clock)
        heir = Successor()
        heir.restore(first)
        return heir.begin_after(clusters[1:])

    def fork_cluster(self, ancestor: str, certain: "Successor | None" = None) -> Iterator[bytes]:
        """The new cluster's first state, as `Machine.restore` takes it. `applied` is then the index
        of that cluster's first entry, and nothing else is to be done with this object.

        Args:
            ancestor: the cluster that the state is of.
            certain: its state before what may not have been committed; None where all was.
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
