"""Error responses: problem details in JSON (RFC 9457)."""

from functools import cache
from math import ceil
from typing import Any, TypedDict

from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.errors import (
    LimitReached,
    MethodNotAllowed,
    RaftcoordError,
    RateLimited,
    Unauthenticated,
    redacted,
)
from raftcoord.server.handling.response import Response


class Problem(TypedDict):
    """An error (RFC 9457). Further fields depend on its type.

    Attributes:
        type: the kind of error, such as `lock-held`. Programs should branch on it.
        title: the type in words.
        status: the HTTP status.
        detail: a message for people. Its wording may change.
    """

    type: str
    title: str
    status: int
    detail: str


def problem(
    error: RaftcoordError, revision: int = 0, *, headers: bytes = b"", **fields: Any
) -> Response:
    """Build the response for an error.

    Args:
        revision: as in `Response`; 0 uses the error's revision.
        **fields: fields to add to those of the error.
    """
    if error.blame == "state" and ELECTION_PREFIX in f"{error.fields.get('name')} {error.detail}":
        error = _as_election_error(error)
    value = {
        "type": error.slug,
        "title": _title(error.slug),
        "status": error.status,
        "detail": error.detail,
        **error.fields,
        **fields,
    }
    # A conflict names stored resources, which programs compare. Other errors may quote the request.
    if error.status != 409:
        value = {key: redacted(one) if type(one) is str else one for key, one in value.items()}
    if error.status == 503 or isinstance(error, LimitReached | RateLimited):
        wait = error.fields.get("retry_after", 1)
        headers += b"Retry-After: %d\r\n" % max(1, ceil(wait))
    if isinstance(error, Unauthenticated):
        headers += b"WWW-Authenticate: Bearer\r\n"
    if isinstance(error, MethodNotAllowed):
        headers += f"Allow: {', '.join(error.fields['allowed'])}\r\n".encode()
    revision = revision or error.revision
    return Response(value, revision, status=error.status, headers=headers, problem=True)


def _as_election_error(error: RaftcoordError) -> RaftcoordError:
    """Reword an error about the lock underlying an election so that it names the election."""
    detail = error.detail.replace(f"lock {ELECTION_PREFIX}", "election ").replace(
        ELECTION_PREFIX, "election "
    )
    return type(error)(detail, **_without_lock(error.fields))


def _without_lock(fields: dict[str, Any]) -> dict[str, Any]:
    """Strip the internal lock prefix from the name, and unwrap each holder's own metadata."""
    stripped: dict[str, Any] = {}
    for field, value in fields.items():
        if field == "name":
            stripped[field] = value.removeprefix(ELECTION_PREFIX)
        elif field == "holders":
            stripped[field] = [{**one, "meta": (one["meta"] or {}).get("meta")} for one in value]
        else:
            stripped[field] = value
    return stripped


@cache
def _title(slug: str) -> str:
    return slug.replace("-", " ").capitalize()
