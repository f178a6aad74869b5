"""Commands for dtm's clients (docs/reference/dtm.md). Each replies with a `TransactionAnswer`."""

from collections.abc import Iterable
from typing import ClassVar, Final, Literal

from msgspec import Struct, field, structs

from raftcoord.commands.base import Command, Need
from raftcoord.commands.transaction_access import transaction_need
from raftcoord.commands.transactions import TransactionBounds


class DtmBounds:
    """Limits on dtm's transactions, in the units of `bounds`."""

    DTM_BRANCHES: Final = TransactionBounds.PARTICIPANTS - 1
    DTM_BYTES: Final = 128 << 10
    """Payloads, URLs and headers of one dtm transaction."""


DtmType = Literal["saga", "tcc", "msg"]

BRANCH_TIMEOUT: Final = 3
"""dtm's default for the seconds to wait for a branch's response."""


class DtmBranch(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """Branch of a dtm transaction. An empty URL succeeds without a request.

    Args:
        do: URL of the action or confirmation.
        undo: URL of the compensation or cancellation.
        after: in a concurrent saga, the branches that must succeed first, including indirect ones.
    """

    id: str
    do: str
    undo: str = ""
    payload: bytes = b""
    after: tuple[str, ...] = ()


class DtmOptions(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """Options for the requests to branches. Durations are in ms; 0 selects dtm's default.

    Args:
        delay: time from the start of a message until its first delivery.
        headers: may contain credentials, so no read returns them.
    """

    concurrent: bool = False
    delay: int = 0
    retry_interval: int = 0
    request_timeout: int = 0
    headers: dict[str, str] = field(default_factory=dict)


class BeginDtm(Command, frozen=True, tag="transaction.dtm-begin"):
    """Command to prepare or submit a transaction. The first one for a gid defines its branches.

    Args:
        timeout: milliseconds until a saga or TCC aborts, or until `query_prepared` is requested;
            0 selects dtm's default.
        query_prepared: URL that reports whether a prepared message must be delivered.
        nonce: as in `BeginTransaction`.
        retention: as in `BeginTransaction`.
        vote_attempts: as in `CallbackOptions`; only for a saga.

    Errors: transaction-decided, unknown-transaction, outcome-lost, limit-reached, malformed.
    """

    gid: str
    kind: DtmType
    submit: bool
    branches: tuple[DtmBranch, ...] = ()
    options: DtmOptions = field(default_factory=DtmOptions)
    timeout: int = 0
    query_prepared: str = ""
    nonce: int = 0
    retention: int | None = None
    vote_attempts: int = 0

    def requested(self) -> Command:
        return structs.replace(self, nonce=0, retention=None)  # the node chooses both

    def needs(self) -> Iterable[Need]:
        return (transaction_need("write", self.gid),)


class RegisterDtmBranch(Command, frozen=True, tag="transaction.dtm-register"):
    """Command to add a branch to a prepared TCC. Errors: as for `BeginDtm`."""

    gid: str
    branch: DtmBranch

    def needs(self) -> Iterable[Need]:
        return (transaction_need("write", self.gid),)


class AbortDtm(Command, frozen=True, tag="transaction.dtm-abort"):
    """Command to abort a prepared TCC or message.

    Errors: transaction-decided, unknown-transaction, outcome-lost, malformed.
    """

    priority: ClassVar[bool] = True
    gid: str
    kind: DtmType
    reason: str = ""

    def needs(self) -> Iterable[Need]:
        return (transaction_need("write", self.gid),)
