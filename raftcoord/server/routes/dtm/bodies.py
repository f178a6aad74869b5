"""Request bodies of dtm's clients, and their translation into commands.

Like dtm, the decoders accept null for a default and skip unknown fields, because clients serialize
their whole transaction object. A field that dtm would act on is implemented or rejected.
"""

import re

from msgspec import DecodeError, Struct, json

from raftcoord.commands import (
    AbortDtm,
    BeginDtm,
    DtmBranch,
    DtmOptions,
    DtmType,
    RegisterDtmBranch,
    bounds,
)
from raftcoord.errors import Malformed
from raftcoord.machine.transactions.dtm import KEY_PREFIX
from raftcoord.server.context import AppContext
from raftcoord.server.handling import fields
from raftcoord.server.handling.bodies import Body
from raftcoord.server.routes.transactions import check_url
from raftcoord.server.saga_callbacks.urls import AllowList

MAX_REQUEST_TIMEOUT = 600_000
_HEADER_NAME = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")  # RFC 9110 §5.6.2
_RESERVED_HEADER = re.compile(
    "Host|Connection|Content-Length|(Transfer|Accept)-Encoding|Expect|Upgrade|Raftcoord-.*"
)
"""Headers that would change the receiver or the framing, or hide FAILURE by compression."""


class _Step(Struct, gc=False):
    action: str | None = None
    compensate: str | None = None
    data: str | None = None


class _Custom(Struct, gc=False):
    concurrent: bool | None = None
    orders: dict[int, list[int]] | None = None
    delay: float | None = None


class GlobalBody(Struct, gc=False):
    """The body of prepare, submit and abort."""

    gid: str
    trans_type: str
    steps: list[_Step] | None = None
    payloads: list[str] | None = None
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
    branch_headers: dict[str, str] | None = None
    passthrough_headers: list[str] | None = None


class BranchBody(Struct, gc=False):
    """The body of registerBranch."""

    gid: str
    trans_type: str
    branch_id: str
    data: str | None = None
    confirm: str | None = None
    cancel: str | None = None


GLOBAL = Body(GlobalBody, "as in dtm")
BRANCH = Body(BranchBody, "a string")


def begin_command(body: GlobalBody, context: AppContext, *, submit: bool) -> BeginDtm:
    """Validate a prepare or submit. Raises Malformed, Forbidden."""
    kind = _kind(body.trans_type, ("saga", "tcc", "msg") if submit else ("tcc", "msg"))
    if body.protocol not in (None, "", "http"):
        raise _invalid("protocol", "is not supported", "http")
    if body.retry_limit:
        raise _invalid("retry_limit", "is not supported", "timeout_to_fail instead")
    if body.passthrough_headers:
        raise _invalid("passthrough_headers", "is not supported", "branch_headers instead")
    query_prepared = ""
    if kind == "msg" and not submit:
        query_prepared = _url(context.callbacks, "query_prepared", body.query_prepared)
        if not query_prepared:
            raise _invalid("query_prepared", "is missing", "an http or https URL")
    custom = _Custom() if kind == "tcc" else _custom(body.custom_data)
    options = DtmOptions(
        bool(body.concurrent if kind == "msg" else custom.concurrent),
        _duration("delay", custom.delay if kind == "msg" else 0, bounds.ASK_TIMEOUT),
        _duration("retry_interval", body.retry_interval, bounds.TRANSACTION_TIMEOUT),
        request_timeout(body),
        _headers(body.branch_headers or {}),
    )
    longest = bounds.TRANSACTION_TIMEOUT if kind == "msg" else bounds.ASK_TIMEOUT
    timeout = _duration("timeout_to_fail", body.timeout_to_fail, longest)
    branches = () if kind == "tcc" else _branches(body, custom.orders or {}, context.callbacks)
    gid, nonce = check_gid(body.gid), int.from_bytes(context.random_bytes(7))
    return BeginDtm(gid, kind, submit, branches, options, timeout, query_prepared, nonce)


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
    reason = (body.rollback_reason or "")[: bounds.CALLBACK_ERROR]
    return AbortDtm(check_gid(body.gid), _kind(body.trans_type, ("tcc", "msg")), reason)


def check_gid(gid: str) -> str:
    """Validate a gid, which must also fit into a key. Raises Malformed."""
    fields.name("gid", KEY_PREFIX + fields.text("gid", gid))
    return gid


def request_timeout(body: GlobalBody) -> int:
    """Return `request_timeout` in milliseconds, or 0. Raises Malformed."""
    return _duration("request_timeout", body.request_timeout, MAX_REQUEST_TIMEOUT)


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


def _branches(
    body: GlobalBody, orders: dict[int, list[int]], allowed: AllowList
) -> tuple[DtmBranch, ...]:
    steps = body.steps or []
    fields.number("steps", len(steps), 0, bounds.DTM_BRANCHES)
    payloads = body.payloads or [step.data or "" for step in steps]  # older clients send `data`
    if len(payloads) != len(steps):
        raise _invalid("payloads", f"has {len(payloads)} entries", "one for each step")
    if not all(
        0 <= min(before) <= max(before) < step < len(steps)
        for step, before in orders.items()
        if before
    ):
        raise _invalid("orders", "names a later or unknown step", "earlier steps, counted from 0")
    branches: list[DtmBranch] = []
    for position, (step, payload) in enumerate(zip(steps, payloads, strict=True)):
        before = [branches[one] for one in set(orders.get(position, ()))]
        branch = DtmBranch(
            f"{position + 1:02}",
            _url(allowed, f"steps[{position}].action", step.action),
            _url(allowed, f"steps[{position}].compensate", step.compensate),
            payload.encode(),
            tuple(sorted({name for one in before for name in (one.id, *one.after)})),
        )
        branches.append(branch)
    _check_bytes("payloads", sum(len(branch.payload) for branch in branches))
    return tuple(branches)


def _url(allowed: AllowList, field: str, url: str | None) -> str:
    if not url:
        return ""
    if url.startswith("topic://"):
        raise _invalid(field, "is a topic, which is not supported", "one step per subscriber")
    check_url(allowed, field, field, url)
    return url


def _headers(given: dict[str, str]) -> dict[str, str]:
    _check_bytes("branch_headers", len(json.encode(given)))
    for name, value in given.items():
        valid = _HEADER_NAME.fullmatch(name) and value.isprintable()
        if not valid or _RESERVED_HEADER.fullmatch(name.title()):
            problem = f"cannot set {name[: fields.MAX_QUOTED]!r}"
            raise _invalid("branch_headers", problem, "application headers with printable values")
    return {name.title(): value for name, value in given.items()}


def _check_bytes(field: str, size: int) -> None:
    """Keep an oversized command out of the log. The state machine checks the exact total."""
    if size > bounds.DTM_BYTES:
        raise _invalid(field, f"has {size} bytes", f"{bounds.DTM_BYTES} bytes per transaction")


def _duration(field: str, seconds: float | None, longest: int) -> int:
    return fields.milliseconds(field, seconds or 0, 0, longest)


def _invalid(field: str, problem: str, allowed: str) -> Malformed:
    return Malformed(f"{field} {problem}; allowed: {allowed}", field=field, allowed=allowed)
