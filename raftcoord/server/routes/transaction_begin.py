"""What a caller says to begin a transaction, checked."""

from typing import Any

from msgspec import Struct

from raftcoord.commands import BeginTransaction, Decide, Guard, Vote, bounds
from raftcoord.errors import Forbidden, Malformed
from raftcoord.server.api import fields
from raftcoord.server.api.request import Body
from raftcoord.server.callbacks.urls import AllowList, Unfit

_GUARD = "{lock, token}, {ring, version}, {ring, key, member}, {session}"


class Begin(Struct, forbid_unknown_fields=True, gc=False):
    """The body of `POST /v1/transactions`."""

    participants: list[str]
    timeout: float
    decide: Decide = "on_request"
    session: fields.Id | None = None
    meta: dict[str, Any] | None = None
    votes: dict[str, Vote] = {}
    retention: float | None = None
    guards: list[Guard] = []
    callbacks: dict[str, str] = {}
    key: str | None = None


BEGIN = Body(
    Begin,
    {
        "participants": f"a list of 1 to {bounds.PARTICIPANTS} different names",
        "timeout": "seconds, 0.001 to 86400",
        "decide": "on_request, auto",
        "session": "the id of a session",
        "meta": "a JSON object of at most 4096 bytes",
        "votes": "an object: participant → commit or abort",
        "retention": "seconds, 0.001 to 2592000",
        "key": fields.NAME_ALLOWED,
        "callbacks": "an object: participant → URL within the operator's callbacks.allow",
        "guards": f"up to {bounds.GUARDS} of {_GUARD}",
    },
)


def command_of(body: Begin, allowed: AllowList) -> BeginTransaction:
    """Validate the body and build the command.

    Args:
        allowed: the permitted callback URLs.

    Raises:
        Malformed, Forbidden.
    """
    fields.number("participants", len(body.participants), 1, bounds.PARTICIPANTS)
    if len(set(body.participants)) < len(body.participants):
        raise Malformed(
            "participants has a name twice", field="participants", allowed="different names"
        )
    for field, given in (("votes", body.votes), ("callbacks", body.callbacks)):
        fields.number(field, len(given), 0, bounds.PARTICIPANTS)
    return BeginTransaction(
        tuple([fields.name("participants", name) for name in body.participants]),
        fields.milliseconds("timeout", body.timeout, 1, bounds.TRANSACTION_TIMEOUT),
        body.decide,
        body.session,
        fields.meta(body.meta),
        {fields.name("votes", name): given for name, given in body.votes.items()},
        None if body.retention is None else _retention(body.retention),
        _guards(body.guards),
        _callbacks(allowed, body.callbacks),
        None if body.key is None else fields.name("key", body.key),
    )


def _retention(seconds: float) -> int:
    return fields.milliseconds("retention", seconds, 1, bounds.RETENTION_MAX)


def _guards(given: list[Guard]) -> tuple[Guard, ...]:
    fields.number("guards", len(given), 0, bounds.GUARDS)
    for guard in given:
        if not guard.complete:
            raise Malformed(f"a guard is one of {_GUARD}", field="guards", allowed=_GUARD)
        for name in (guard.lock, guard.ring, guard.member):
            if name is not None:
                fields.name("guards", name)
        fields.number("guards", len(guard.key or ""), 0, bounds.GUARD_KEY)
    return tuple(given)


def _callbacks(allowed: AllowList, given: dict[str, str]) -> dict[str, str]:
    for name, url in given.items():
        fields.name("callbacks", name)
        fields.number("callbacks", len(url), 1, bounds.CALLBACK_URL)
        try:
            fits = allowed.allows(url)
        except Unfit as error:
            raise Malformed(
                f"the URL of {name} {error}", field="callbacks", allowed="http and https URLs"
            ) from None
        if not fits:
            raise Forbidden(
                f"the operator does not allow the URL of {name}; see callbacks.allow",
                field="callbacks",
                reason="callbacks.allow",
            )
    return given
