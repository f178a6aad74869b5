"""Commands of dtm's clients. Each gid is a tracked transaction with a `DtmPlan`."""

from typing import Final, NamedTuple

from msgspec.msgpack import encode
from msgspec.structs import asdict, replace

from raftcoord.commands import (
    DTM_KEY_PREFIX,
    AbortDtm,
    BeginDtm,
    BeginTransaction,
    CallbackOptions,
    CommitTransaction,
    DtmBounds,
    DtmOptions,
    DtmType,
    Envelope,
    RegisterDtmBranch,
    RollbackTransaction,
    TransactionAnswer,
    TransactionBounds,
    VoteTransaction,
)
from raftcoord.commands.refusals import refuse
from raftcoord.errors import Malformed, UnknownTransaction
from raftcoord.machine.resource import Resource, handles
from raftcoord.machine.store.tables import Store
from raftcoord.machine.transactions import errors
from raftcoord.machine.transactions.dtm_plan import INITIATOR, DtmPlan
from raftcoord.machine.transactions.options import validated
from raftcoord.machine.transactions.progress import plan_size
from raftcoord.machine.transactions.records import (
    NO_DEADLINE,
    Participant,
    Transaction,
    new_transaction,
)
from raftcoord.machine.transactions.transactions import Transactions

DEFAULT_TIMEOUT: Final = 35_000
"""dtm's default for a TCC or message, in ms. A saga has no timeout by default."""


class DtmTransaction(NamedTuple):
    """A dtm transaction as of the current clock.

    Args:
        plan: has no branches if the record `is_bare`.
        refusal: id of the branch that voted abort, and the start of its response.
    """

    number: int
    record: Transaction
    plan: DtmPlan
    refusal: tuple[str, str] | None = None

    def answer(self) -> TransactionAnswer:
        return self.record.answer(self.number)


class DtmTransactions(Resource):
    """Handlers of the dtm commands."""

    def __init__(self, store: Store, transactions: Transactions) -> None:
        self._store = store
        self._transactions = transactions
        self._progress = transactions.progress

    def find(self, gid: str, kind: DtmType | None = None) -> DtmTransaction | None:
        """Return the transaction with this gid, or None.

        Raises:
            OutcomeLost: it was open in the backup that the cluster was restored from.
            Malformed: its key belongs to a transaction without a plan, or not of this `kind`.
        """
        number = self._transactions.named(DTM_KEY_PREFIX + gid)
        if number is None:
            return None
        details = self._transactions.details(number)
        record, plan = details.record, details.plan
        if record.is_bare and record.meta:  # see `Details.bare_meta`
            plan = DtmPlan(gid, record.meta["trans_type"], (), DtmOptions(), 0, "")
        if plan is None or kind not in (None, plan.kind):
            raise refuse(Malformed, field="gid", id=number, reason="dtm-gid")
        refused = {item.name for item in record.participants if item.vote == "abort"}
        refusals = (
            (name, attempt.text)
            for name, history in details.history().items()
            for attempt in history.attempts
            if name in refused and attempt.is_vote
        )
        return DtmTransaction(number, record, plan, next(refusals, None))

    def _require(self, gid: str, kind: DtmType) -> DtmTransaction:
        found = self.find(gid, kind)
        if found is None:
            raise refuse(UnknownTransaction, reason="dtm-gid")
        return found

    @handles(BeginDtm)
    def begin(self, command: BeginDtm, envelope: Envelope) -> TransactionAnswer:
        """Prepare or submit a transaction."""
        # An unknown TCC may have aborted and expired, so its submit must not succeed.
        lookup = self._require if command.submit and command.kind == "tcc" else self.find
        found = lookup(command.gid, command.kind)
        if found is None:
            return self._open(command, envelope)
        number, record, plan, *_ = found
        if record.decision == "abort" or (record.decision and not command.submit):
            raise errors.already_decided(number, record)
        if not command.submit or INITIATOR not in record.missing():
            return found.answer()
        # dtm's clients send some options, such as the delay, only with the submit.
        given = {name: value for name, value in asdict(command.options).items() if value}
        self._extend(number, replace(plan, options=replace(plan.options, **given)))
        # The budget may reject larger options, but no vote.
        grown = dict(self._store.grown)
        answer = self._transactions.vote(VoteTransaction(number, {INITIATOR: "commit"}), envelope)
        self._store.grown.clear()
        self._store.grown.update(grown)
        return answer

    def _open(self, command: BeginDtm, envelope: Envelope) -> TransactionAnswer:
        kind, branches, now = command.kind, command.branches, self._store.time
        plan = DtmPlan(
            command.gid, kind, branches, command.options, command.timeout, command.query_prepared
        )
        _check_size(plan)
        voters = {one.id: one.do for one in branches if kind == "saga" and one.do}
        names = [branch.id for branch in branches]
        if not command.submit:
            voters[INITIATOR] = command.query_prepared
        if not command.submit or not branches:  # a transaction needs a participant
            names.insert(0, INITIATOR)
        begin = BeginTransaction(
            tuple(names),
            command.timeout or DEFAULT_TIMEOUT,
            "auto",
            meta={"trans_type": kind},
            callbacks={name: url for name, url in voters.items() if url},
            key=DTM_KEY_PREFIX + command.gid,
            ask="at_once" if kind == "tcc" or command.options.concurrent else "in_order",
            nonce=command.nonce,
            retention=command.retention,
        )
        record = new_transaction(begin, now)
        record = record.with_votes({name: "commit" for name in names if name not in voters})
        # The sender of a prepared message may have committed, so no timeout may abort it.
        if kind == "msg" or (kind == "saga" and not command.timeout):
            record = replace(record, deadline=NO_DEADLINE)
        # For the same reason, only a saga may run out of attempts.
        options = validated(CallbackOptions(vote_attempts=command.vote_attempts * (kind == "saga")))
        progress = self._progress.new(begin, record)
        self._progress.require_space(progress.size + plan_size(plan))

        number = self._transactions.open(record, envelope.identity)
        self._progress.put(number, progress)
        self._progress.put_plan(number, plan)
        if options is not None:
            self._store.put(self._progress.options, number, options)
        due = now + begin.timeout if kind == "msg" else 0
        self._transactions.callbacks.add(number, begin.callbacks, due)
        if voters:
            return DtmTransaction(number, record, plan).answer()
        return self._transactions.commit(CommitTransaction(number), envelope)

    @handles(RegisterDtmBranch)
    def register(self, command: RegisterDtmBranch, envelope: Envelope) -> TransactionAnswer:
        """Add a branch to a prepared TCC."""
        number, record, plan, *_ = found = self._require(command.gid, "tcc")
        branch = command.branch
        if record.decision is not None:
            raise errors.already_decided(number, record)
        if branch not in plan.branches:
            if branch.id in record.names():
                raise refuse(Malformed, field="branch_id", reason="dtm-branch")
            self._extend(number, replace(plan, branches=(*plan.branches, branch)))
            participants = (*record.participants, Participant(branch.id, "commit", False))
            self._transactions.stored.put(number, replace(record, participants=participants))
        return found.answer()

    @handles(AbortDtm)
    def abort(self, command: AbortDtm, envelope: Envelope) -> TransactionAnswer:
        """Abort a prepared transaction."""
        number, record, plan, *_ = self._require(command.gid, command.kind)
        if record.decision is None and command.reason:
            reason = command.reason[: TransactionBounds.CALLBACK_ERROR]
            self._progress.put_plan(number, replace(plan, reason=reason))
        return self._transactions.rollback(RollbackTransaction(number), envelope)

    def _extend(self, number: int, plan: DtmPlan) -> None:
        """Replace a plan. Raises Malformed or LimitReached if it grows beyond a limit."""
        _check_size(plan)
        growth = plan_size(plan) - plan_size(self._progress.plans[number])
        if growth > 0:
            self._progress.require_space(growth)
        self._progress.put_plan(number, plan)


def _check_size(plan: DtmPlan) -> None:
    if len(plan.branches) > DtmBounds.DTM_BRANCHES:
        raise refuse(Malformed, field="steps", limit=DtmBounds.DTM_BRANCHES, reason="dtm-branches")
    if len(encode(plan)) > DtmBounds.DTM_BYTES:
        raise refuse(Malformed, field="payloads", limit=DtmBounds.DTM_BYTES, reason="dtm-bytes")
