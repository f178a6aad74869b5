"""Request bodies of dtm's clients, and their translation into commands.

Like dtm, the decoders accept null for a default at any depth, and skip unknown fields and those of
another `trans_type`: clients serialize their whole transaction object, and PHP's keeps the fields
of the previous transaction. A field that dtm would act on is implemented or rejected.
"""

import re
from codecs import BOM_UTF8
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from typing import Annotated

from msgspec import DecodeError, Meta, Raw, Struct, json

from raftcoord.commands import (
    DTM_KEY_PREFIX,
    AbortDtm,
    BeginDtm,
    DtmBounds,
    DtmBranch,
    DtmOptions,
    DtmType,
    RegisterDtmBranch,
    TransactionBounds,
)
from raftcoord.errors import Malformed
from raftcoord.server.context import AppContext
from raftcoord.server.routes.transactions import check_url
from raftcoord.server.saga_callbacks.urls import AllowList
from raftcoord.validation import fields
from raftcoord.validation.bodies import Body

_HEADER_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")  # RFC 9110 §5.6.2
_RESERVED_HEADER = re.compile(
    "Host|Connection|Content-Length|(Transfer|Accept)-Encoding|Expect|Upgrade|Raftcoord-.*"
)
"""Headers that would change the receiver or the framing, or hide FAILURE by compression."""
_Orders = dict[int, list[int] | None]
_EmptyArray = Annotated[list[None], Meta(max_length=0)]
"""PHP's encoding of an empty map."""


class _Step(Struct, gc=False):
    action: str | None = None
    compensate: str | None = None
    data: str | None = None


class _Custom(Struct, gc=False):
    concurrent: bool | None = None
    orders: _Orders | _EmptyArray | None = None
    delay: float | None = None


class GlobalBody(Struct, gc=False):
    """The body of prepare, submit and abort."""

    gid: str
    trans_type: str
    steps: list[_Step | None] | None = None
    payloads: list[str | None] | None = None
    query_prepared: str | None = None
    custom_data: str | None = None
    rollback_reason: str | None = None
    protocol: str | None = None
    wait_result: bool | None = None
    concurrent: bool | None = None
    timeout_to_fail: float | None = None
    retry_interval: float | None = None
    request_timeout: float | None = None
    retry_limit: int | None = None
    retry_count: int | None = None
    branch_headers: dict[str, str | None] | _EmptyArray | None = None


class BranchBody(Struct, gc=False):
    """The body of registerBranch."""

    gid: str
    trans_type: str
    branch_id: str
    data: str | None = None
    confirm: str | None = None
    cancel: str | None = None


class _AnyCase(Body[GlobalBody]):
    """Decoder that matches field names in any case, as Go does. It must not skip `Steps`."""

    def decode(self, data: bytes, *, msgpack: bool) -> GlobalBody:
        with suppress(DecodeError, UnicodeError, RecursionError):  # the base class reports them
            given = json.decode(data.removeprefix(BOM_UTF8), type=dict[str, Raw])
            if not all(map(str.islower, given)):
                data = json.encode({name.lower(): value for name, value in given.items()})
        return super().decode(data, msgpack=msgpack)


GLOBAL = _AnyCase(GlobalBody, "as in dtm")
BRANCH = Body(BranchBody, "a string")


def begin_command(body: GlobalBody, context: AppContext, *, submit: bool) -> BeginDtm:
    """Validate a prepare or submit. Raises Malformed, Forbidden."""
    # In dtm's protocol, a saga has no prepare: it begins with its submit.
    kind = _kind(body.trans_type, ("saga", "tcc", "msg") if submit else ("tcc", "msg"))
    if body.protocol not in (None, "", "http"):
        raise _invalid("protocol", "is not supported", "http")
    query_prepared = ""
    # If the submit of a prepared message never comes, this URL is asked for the outcome.
    if kind == "msg" and not submit:
        query_prepared = _url(context.callbacks, "query_prepared", body.query_prepared)
        if not query_prepared:
            raise _invalid("query_prepared", "is missing", "an http or https URL")
    custom = _Custom() if kind == "tcc" else _custom(body.custom_data)
    options = DtmOptions(
        bool(body.concurrent if kind == "msg" else custom.concurrent),
        _duration("delay", custom.delay if kind == "msg" else 0, TransactionBounds.ASK_TIMEOUT),
        _duration("retry_interval", body.retry_interval, TransactionBounds.TRANSACTION_TIMEOUT),
        request_timeout(body),
        _headers(body.branch_headers if isinstance(body.branch_headers, dict) else {}),
    )
    longest = (
        TransactionBounds.TRANSACTION_TIMEOUT if kind == "msg" else TransactionBounds.ASK_TIMEOUT
    )
    timeout = _duration("timeout_to_fail", body.timeout_to_fail, longest)
    orders = custom.orders if kind == "saga" and isinstance(custom.orders, dict) else {}
    return BeginDtm(
        gid=check_gid(body.gid),
        kind=kind,
        submit=submit,
        # A TCC transaction registers its branches later, one by one.
        branches=() if kind == "tcc" else _branches(body, orders, context.callbacks),
        options=options,
        timeout=timeout,
        query_prepared=query_prepared,
        nonce=int.from_bytes(context.random_bytes(7)),
        retention=_retention(context),
        vote_attempts=_vote_attempts(body) if kind == "saga" else 0,
    )


def register_command(body: BranchBody, allowed: AllowList) -> RegisterDtmBranch:
    """Validate a registerBranch. Raises Malformed, Forbidden."""
    _kind(body.trans_type, ("tcc",))
    branch = DtmBranch(
        fields.name("branch_id", body.branch_id),
        _url(allowed, "confirm", body.confirm),
        _url(allowed, "cancel", body.cancel),
        (body.data or "").encode(),
    )
    _check_bytes("data", len(branch.payload))
    return RegisterDtmBranch(check_gid(body.gid), branch)


def abort_command(body: GlobalBody) -> AbortDtm:
    """Validate an abort. Raises Malformed."""
    reason = (body.rollback_reason or "")[: TransactionBounds.CALLBACK_ERROR]
    return AbortDtm(check_gid(body.gid), _kind(body.trans_type, ("tcc", "msg")), reason)


def check_gid(gid: str) -> str:
    """Validate a gid, which must also fit into a key. Raises Malformed."""
    fields.name("gid", DTM_KEY_PREFIX + fields.text("gid", gid))
    return gid


def request_timeout(body: GlobalBody) -> int:
    """Return `request_timeout` in milliseconds, or 0. Raises Malformed."""
    # Node.js applies the same number as milliseconds, so its users set thousands.
    seconds = min(body.request_timeout or 0, TransactionBounds.REQUEST_TIMEOUT / 1000)
    return _duration("request_timeout", seconds, TransactionBounds.REQUEST_TIMEOUT)


def _retention(context: AppContext) -> int | None:
    """Return `dtm.retention` in milliseconds, or None for the state machine's default."""
    retention = round(context.dtm.retention * 1000)
    return None if retention == TransactionBounds.RETENTION else retention


def _vote_attempts(body: GlobalBody) -> int:
    """Return the number of attempts that `retry_limit` allows, or 0 for no limit."""
    if body.retry_limit is None or body.retry_limit <= 0:
        return 0
    retries = max(body.retry_limit - (body.retry_count or 0), 0)
    return min(1 + retries, TransactionBounds.VOTE_ATTEMPTS)


def _kind(given: str, supported: tuple[DtmType, ...]) -> DtmType:
    if given not in supported:
        problem = f"{given[: fields.MAX_QUOTED]!r} is not supported by this route"
        raise _invalid("trans_type", problem, ", ".join(supported))
    return given


def _custom(text: str | None) -> _Custom:
    try:  # dtm matches these field names in any case
        return json.decode((text or "{}").lower(), type=_Custom)
    except (DecodeError, RecursionError) as error:
        allowed = "a JSON object with concurrent, orders or delay"
        raise _invalid("custom_data", f"cannot be read: {error}", allowed) from None


def _branches(body: GlobalBody, orders: _Orders, allowed: AllowList) -> tuple[DtmBranch, ...]:
    fields.number("steps", len(body.steps or ()), 0, DtmBounds.DTM_BRANCHES)
    steps = [step or _Step() for step in body.steps or ()]
    payloads = body.payloads or [step.data for step in steps]  # older clients send `data`
    if len(payloads) != len(steps):
        raise _invalid("payloads", f"has {len(payloads)} entries", "one for each step")
    ids = [f"{position + 1:02}" for position in range(len(steps))]
    before, has_undo = _predecessors(orders, len(steps)), body.trans_type == "saga"
    branches = tuple(
        DtmBranch(
            ids[position],
            _url(allowed, f"steps[{position}].action", step.action),
            _url(allowed, f"steps[{position}].compensate", step.compensate if has_undo else None),
            (payloads[position] or "").encode(),
            tuple(ids[one] for one in sorted(before.get(position, ()))),
        )
        for position, step in enumerate(steps)
    )
    _check_bytes("payloads", sum(len(branch.payload) for branch in branches))
    return branches


def _predecessors(orders: _Orders, steps: int) -> dict[int, set[int]]:
    """Return step → the steps that must succeed before it, including indirect ones."""
    direct = {step: set(before) for step, before in orders.items() if before}
    if not set(direct).union(*direct.values()).issubset(range(steps)):
        raise _invalid("orders", "names an unknown step", "steps, counted from 0")
    found: dict[int, set[int]] = {}
    try:
        for step in TopologicalSorter(direct).static_order():
            before = direct.get(step, set())
            found[step] = before.union(*(found[one] for one in before))
    except CycleError as error:
        problem = f"has the cycle {error.args[1]}"
        raise _invalid("orders", problem, "steps that do not wait for each other") from None
    return found


def _url(allowed: AllowList, field: str, url: str | None) -> str:
    if not url:
        return ""
    if url.startswith("topic://"):
        raise _invalid(field, "is a topic, which is not supported", "one step per subscriber")
    check_url(allowed, field, field, url)
    return url


def _headers(given: dict[str, str | None]) -> dict[str, str]:
    _check_bytes("branch_headers", len(json.encode(given)))
    for name, value in given.items():
        valid = _HEADER_NAME.fullmatch(name) and (value or "").isprintable()
        if not valid or _RESERVED_HEADER.fullmatch(name.title()):
            problem = f"cannot set {name[: fields.MAX_QUOTED]!r}"
            raise _invalid("branch_headers", problem, "application headers with printable values")
    return {name.title(): value or "" for name, value in given.items()}


def _check_bytes(field: str, size: int) -> None:
    """Keep an oversized command out of the log. The state machine checks the exact total."""
    if size > DtmBounds.DTM_BYTES:
        raise _invalid(field, f"has {size} bytes", f"{DtmBounds.DTM_BYTES} bytes per transaction")


def _duration(field: str, seconds: float | None, longest: int) -> int:
    return fields.milliseconds(field, seconds or 0, 0, longest)


def _invalid(field: str, problem: str, allowed: str) -> Malformed:
    return Malformed(f"{field} {problem}; allowed: {allowed}", field=field, allowed=allowed)
