"""/lock and /transaction: the simple protocol, for scripts limited to GET and POST.

Every response is JSON, must not be cached, and names the underlying resource under /v1.
"""

from contextlib import suppress
from typing import Annotated, Any
from urllib.parse import parse_qsl, quote

from raftcoord.commands import (
    Granted,
    Refreshed,
    RefreshLock,
    SimpleAnswer,
    SimpleBounds,
    SimpleCommit,
    SimpleLock,
    SimplePrepare,
    SimpleRollback,
    SimpleUnlock,
)
from raftcoord.errors import Malformed, RaftcoordError
from raftcoord.server.context import AppContext, replay_header, seconds
from raftcoord.server.gateway.outcomes import CommandResult
from raftcoord.server.handling import queries
from raftcoord.server.handling.media import is_msgpack, media_type
from raftcoord.server.handling.problems import problem
from raftcoord.server.handling.request import PACED_BODY, Request
from raftcoord.server.handling.response import NO_STORE, Response
from raftcoord.server.handling.route import Protocol, Route
from raftcoord.server.handling.submit import submit
from raftcoord.server.routes import declare
from raftcoord.server.schemas import locks, transactions
from raftcoord.validation import fields
from raftcoord.validation.bodies import Body, Fields
from raftcoord.validation.fields import Allowed

ROLLBACK = "0"
MAX_FORM = 8_192
"""Bytes in a form. A valid one has at most 2,500, and decoding a megabyte takes 0.1 s."""
_FORM = "application/x-www-form-urlencoded"
_EXPIRE = "seconds: 0, or 0.001 to 86400"
_TEXT = fields.TEXT_ALLOWED


class _Transaction(Fields):
    """A step of a transaction, as JSON or as a form.

    Attributes:
        key: your name for the transaction.
        expire: above 0 prepares, and aborts if there is no decision after that many seconds. 0
            commits or rolls back.
        value: the value to prepare or to commit. "0" with `expire` 0 rolls back.
        prepared: in a rollback, roll back only if this value was prepared.
    """

    key: Annotated[str | int, Allowed(fields.NAME_ALLOWED)]
    expire: Annotated[str | int | float, Allowed(_EXPIRE)]
    value: Annotated[str | int, Allowed(_TEXT)]
    prepared: Annotated[str | int | None, Allowed(_TEXT)] = None


_TRANSACTION = Body(_Transaction)


class _Lock(queries.Query):
    """An acquire, renewal or release of the simple protocol.

    Attributes:
        key: the name of the lock.
        expire: seconds until the lock expires, at most 86,400. 0 releases it.
        value: a text that identifies the holder. A release needs the value of the acquire.
        token: renews the grant with this token and `value`, instead of acquiring the lock.
    """

    key: Annotated[str, queries.NAME]
    expire: Annotated[int, queries.Parameter(lambda _, text: _expire(text), allowed=_EXPIRE)]
    value: Annotated[str, queries.Parameter(fields.text, allowed=_TEXT)]
    token: Annotated[int | None, queries.integer(1)] = None


_LOCK = queries.parser_of(_Lock)


async def lock(context: AppContext, request: Request) -> Response:
    """Acquire or renew a lock for `expire` seconds, or release it with `expire=0`."""
    resource = "/v1/locks"
    try:
        # Parsed one by one, because an error names the lock as soon as the key is valid.
        texts = request.query(*_LOCK.parameters)
        key = _LOCK.value(texts, "key")
        resource = f"/v1/locks/{quote(key, safe='')}"
        expire, value = _LOCK.value(texts, "expire"), _LOCK.value(texts, "value")
        token = _LOCK.value(texts, "token") if "token" in texts else None
        result = await submit(context, request, _lock_command(key, expire, value, token))
    except RaftcoordError as error:
        return problem(error, headers=NO_STORE, resource=resource)
    return _lock_response(key, result, resource)


def _lock_command(
    key: str, expire: int, value: str, token: int | None
) -> SimpleLock | SimpleUnlock | RefreshLock:
    """Choose the command that the combination of parameters stands for."""
    if token is None:
        return SimpleLock(key, expire, value) if expire else SimpleUnlock(key, value)
    if not expire:
        text = "token is allowed only in a renewal; omit it in a release"
        raise Malformed(text, field="token", allowed="with expire above 0")
    # Not left to /v1, which a proxy may hide, and which a request without a credential cannot use.
    return RefreshLock(key, value, token, ttl=expire)


def _lock_response(key: str, result: CommandResult, resource: str) -> Response:
    reply, headers = result.reply, NO_STORE + replay_header(result)
    if isinstance(reply, RaftcoordError):
        return problem(reply, result.revision, headers=headers, resource=resource)
    payload: dict[str, Any] = {"key": key, "state": "free", "resource": resource}
    if isinstance(reply, Granted | Refreshed):
        payload["state"] = "locked"
        payload["token"] = reply.token
        payload["expires_in"] = seconds(reply.expires_in)
    return Response(payload, result.revision, headers=headers)


async def transaction(context: AppContext, request: Request) -> Response:
    """Prepare, commit or roll back a transaction."""
    try:
        request.query()
        command = _command(await _body(request))
        result = await submit(context, request, command)
    except RaftcoordError as error:
        return problem(error, headers=NO_STORE, resource="/v1/transactions")
    reply, headers = result.reply, NO_STORE + replay_header(result)
    if isinstance(reply, RaftcoordError):
        resource = _resource(reply.fields.get("transaction"))
        return problem(reply, result.revision, headers=headers, resource=resource)
    assert isinstance(reply, SimpleAnswer)
    payload = {
        "key": reply.key,
        "state": reply.state,
        "transaction": reply.transaction,
        "resource": _resource(reply.transaction),
    }
    return Response(payload, result.revision, headers=headers)


def _command(body: _Transaction) -> SimplePrepare | SimpleCommit | SimpleRollback:
    """Choose the command that the combination of fields stands for."""
    key = fields.name("key", str(body.key))
    expire = _expire(body.expire)
    value = fields.text("value", str(body.value))
    rolls_back = not expire and value == ROLLBACK
    if body.prepared is not None and not rolls_back:
        raise Malformed(
            "prepared is allowed only in a rollback",
            field="prepared",
            allowed='with expire 0 and value "0"',
        )
    if rolls_back:
        prepared = None if body.prepared is None else fields.text("prepared", str(body.prepared))
        return SimpleRollback(key, prepared)
    if not expire:
        return SimpleCommit(key, value)
    if value == ROLLBACK:
        raise Malformed(
            'the value "0" stands for rollback and cannot be prepared',
            field="value",
            allowed=f"{_TEXT}, not 0",
        )
    return SimplePrepare(key, expire, value)


async def _body(request: Request) -> _Transaction:
    if media_type(request.headers.get("Content-Type")) != _FORM:
        return await request.body(_TRANSACTION)
    return _form(await request.read())


def _form(data: bytes) -> _Transaction:
    if data.lstrip()[:1] == b"{":  # JSON labelled as a form, as `curl -d` sends it
        return _TRANSACTION.decode(data, msgpack=False)
    if len(data) > MAX_FORM:
        text = f"the form has {len(data)} bytes, at most {MAX_FORM} are allowed"
        raise Malformed(text, field="body", limit=MAX_FORM, allowed="values of 1-256 bytes")
    found: dict[str, str] = {}
    try:
        pairs = parse_qsl(data.decode(), keep_blank_values=True, errors="strict", max_num_fields=16)
    except ValueError as error:
        raise Malformed(
            f"the form cannot be read: {error}", field="body", allowed="key=value&…, UTF-8"
        ) from None
    for key, value in pairs:
        if key in found or key not in ("key", "expire", "value", "prepared"):
            raise Malformed(
                f"{key[:100]} is repeated or is not a field of this request",
                field=key[:100],
                allowed="key, expire, value, prepared, once each",
            )
        found[key] = value
    return _Transaction(
        _required(found, "key"),
        _required(found, "expire"),
        _required(found, "value"),
        found.get("prepared"),
    )


def _required(params: dict[str, str], field: str) -> str:
    value = params.get(field)
    if value is None:
        allowed = {"key": fields.NAME_ALLOWED, "expire": _EXPIRE}.get(field, _TEXT)
        raise Malformed(f"{field} is missing", field=field, allowed=allowed)
    return value


def _expire(given: str | float) -> int:
    """Return `expire` in milliseconds; 0 for any spelling of zero."""
    if isinstance(given, str):
        return fields.duration("expire", given, 0, SimpleBounds.SIMPLE_EXPIRE)
    return fields.milliseconds("expire", given, 0, SimpleBounds.SIMPLE_EXPIRE)


def _resource(number: int | None) -> str:
    return "/v1/transactions" if number is None else f"/v1/transactions/{number}"


def _releases_or_renews(request: Request) -> bool:
    parameters = request.query_string.split("&", len(_LOCK.parameters))
    if any(one.startswith("token=") for one in parameters):
        return True
    given = [one for one in parameters if one.startswith("expire=")]
    with suppress(RaftcoordError):
        return bool(given) and not _expire(given[0].removeprefix("expire="))
    return False


def _decides(request: Request) -> bool:
    """Return whether a request is a commit or a rollback, if its body has been read."""
    data, is_packed = request.data, is_msgpack(request.headers.get("Content-Type", ""))
    if data and len(data) <= PACED_BODY:
        with suppress(RaftcoordError):
            body = _TRANSACTION.decode(data, msgpack=True) if is_packed else _form(data)
            return not _expire(body.expire)
    return False


ROUTES = declare.group(
    # No HEAD, because this GET is a write.
    Route(
        "GET",
        "/lock",
        lock,
        locks.SimpleLock,
        query=_LOCK,
        head=False,
        priority=_releases_or_renews,
    ),
    Route(
        "POST",
        "/transaction",
        transaction,
        transactions.SimpleTransaction,
        _TRANSACTION,
        priority=_decides,
    ),
    protocol=Protocol(default_identity="always", writes_with_get=True),
    needs=None,
    tag="simple protocol",
)
