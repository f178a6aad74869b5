"""Branches of a dtm transaction, and dtm's rules for their order. They replace those in `steps`.

Each branch is a participant. Only a saga's actions are votes; all other branches start with a
commit vote. A prepared TCC or message has one more participant, `INITIATOR`, whose vote is the
client's submit or the response of `query_prepared`.

Source: the behaviour of dtm's server at commit 18146ee.
"""

from collections.abc import Collection, Iterator
from typing import Final

from msgspec.structs import replace

from raftcoord.commands import CallbackOptions, DtmBranch, DtmOptions, DtmType, Vote
from raftcoord.machine.store.tables import Record
from raftcoord.machine.transactions.records import Transaction

INITIATOR: Final = "initiator"
OPS: Final[dict[DtmType, dict[Vote | None, str]]] = {
    "saga": {"abort": "compensate", None: "action"},
    "tcc": {"abort": "cancel", "commit": "confirm"},
    "msg": {"commit": "action"},
}
"""dtm's name for the request that a branch receives, by the decision at that time."""


class DtmPlan(Record, frozen=True):
    """Definition of a dtm transaction; see `BeginDtm`. `reason` is that of the client's abort."""

    gid: str
    kind: DtmType
    branches: tuple[DtmBranch, ...]
    options: DtmOptions
    timeout: int
    query_prepared: str
    reason: str = ""

    def branch(self, name: str) -> DtmBranch | None:
        """Return the branch with this id, or None."""
        return next((branch for branch in self.branches if branch.id == name), None)

    def callback_options(self, others: CallbackOptions) -> CallbackOptions:
        """Return dtm's options as those of any transaction, added to `others`."""
        given = self.options
        return replace(
            others,
            retry_interval=given.retry_interval,
            request_timeout=given.request_timeout,
            headers=given.headers,
            undo="in_order",
        )

    def _predecessors(self) -> Iterator[tuple[str, Collection[str]]]:
        names = [branch.id for branch in self.branches]
        for position, branch in enumerate(self.branches):
            yield branch.id, branch.after if self.options.concurrent else names[:position]

    def reached(self, record: Transaction) -> list[str]:
        """Return the branches whose predecessors voted commit. No other can have been requested."""
        done = {item.name for item in record.participants if item.vote == "commit"}
        return [name for name, before in self._predecessors() if done.issuperset(before)]

    def receivers(self, record: Transaction) -> dict[str, str]:
        """Return the branches that must receive the record's decision, with their URLs."""
        if record.decision not in OPS[self.kind]:
            return {}
        urls = {one.id: one.undo if record.decision == "abort" else one.do for one in self.branches}
        return {name: urls[name] for name in self.reached(record) if urls[name]}

    def active(self, record: Transaction, callbacks: Collection[str]) -> list[str]:
        """Return the participants whose turn it is, among those with a pending callback."""
        pending = set(callbacks)
        if record.decision is None:
            ready = {INITIATOR, *self.reached(record)}.intersection(record.missing())
        elif self.kind == "msg":
            ready = {name for name, before in self._predecessors() if pending.isdisjoint(before)}
        else:  # last branch first; a failing one blocks its predecessors
            blocked = [before for name, before in self._predecessors() if name in pending]
            ready = pending.difference(*blocked)
        return [name for name in callbacks if name in ready]

    def status(self, record: Transaction) -> str:
        """Return dtm's name for the state of the transaction."""
        if record.decision is None:
            return "submitted" if self.kind == "saga" else "prepared"
        if record.decision == "commit":
            return "succeed" if record.state == "finished" else "submitted"
        return "aborting" if record.undoing else "failed"
