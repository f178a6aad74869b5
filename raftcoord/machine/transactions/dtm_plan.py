"""Branches of a dtm transaction, and their translation into the options of any transaction.

Each branch is a participant. Only a saga's actions are votes; all other branches start with a
commit vote. A prepared TCC or message has one more participant, `INITIATOR`, whose vote is the
client's submit or the response of `query_prepared`.

Source: the behaviour of dtm's server at commit 18146ee.
"""

from typing import Final

from msgspec.structs import replace

from raftcoord.commands import CallbackOptions, DtmBranch, DtmOptions, DtmType, Vote
from raftcoord.machine.store.tables import Record
from raftcoord.machine.transactions import steps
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

    def without_headers(self) -> "DtmPlan":
        """Return a copy without the headers, which may contain credentials."""
        return replace(self, options=replace(self.options, headers={}))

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

    def order(self, decision: Vote | None) -> steps.Order:
        """Return the rules for the requests while the transaction has this decision."""
        names = [branch.id for branch in self.branches]
        predecessors = {
            branch.id: branch.after if self.options.concurrent else names[:position]
            for position, branch in enumerate(self.branches)
        }
        sent = self.branches if decision in OPS[self.kind] else ()
        urls = {one.id: url for one in sent if (url := one.undo if decision == "abort" else one.do)}
        commit: steps.Direction = "forward" if self.kind == "msg" else "backward"
        return steps.Order("at_once", "in_order", commit, predecessors, urls)

    def reached(self, record: Transaction) -> list[str]:
        """Return the participants that may have been requested."""
        return steps.reached(record, self.order(record.decision))

    def status(self, record: Transaction) -> str:
        """Return dtm's name for the state of the transaction."""
        if record.decision is None:
            return "submitted" if self.kind == "saga" else "prepared"
        if record.decision == "commit":
            return "succeed" if record.state == "finished" else "submitted"
        return "aborting" if record.undoing else "failed"
