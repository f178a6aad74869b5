"""Messages for the errors of the state machine.

An error is stored as its slug and fields, and its message is built from them when a client reads
it. The messages can therefore be reworded freely. The slug, the field names and the codes in
`reason` are replicated state: changing them needs a new feature level (`versions`). Feature level 1
stores the frozen messages in `level_1` instead.

Write "lock {name}" without quotes: the server replaces that phrase in errors about elections.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from raftcoord.errors import RaftcoordError

Fields = Mapping[str, Any]
Sentences = dict[str, str | Callable[[Fields], str]]
E = TypeVar("E", bound=RaftcoordError)


def refuse(kind: type[E], /, **fields: Any) -> E:
    """Return an error with the message built from its fields.

    Args:
        kind: class of the error.
        **fields: machine-readable details. `reason` distinguishes errors with the same slug.
    """
    return kind(sentence(kind.slug, fields), **fields)


def sentence(slug: str, fields: Fields) -> str:
    """Return the message of a stored error."""
    found = SENTENCES.get(f"{slug}:{fields.get('reason')}") or SENTENCES.get(slug)
    if found is not None:
        try:
            return found.format_map(fields) if isinstance(found, str) else found(fields)
        except LookupError:
            pass  # stored by a build that had fewer fields
    return ", ".join([slug, *(f"{name}: {value}" for name, value in fields.items())])


SENTENCES: Final[Sentences] = {
    "grant-over": (
        "this request was granted lock {name} (token {token}), but the grant has ended; acquire it"
        " again with a new Idempotency-Key"
    ),
    "internal-error": (
        "applying entry {index} failed and was rolled back; this is a bug, please report it"
    ),
    "key-reused": "Idempotency-Key {key} was used for another request; use a new one",
    "limit-reached:answer-size": (
        "the response of {size} bytes exceeds the limit of {limit} for an Idempotency-Key, so the"
        " request was not executed; retry without a key"
    ),
    "limit-reached:keys": (
        "this caller has reached the limit of {limit} unexpired Idempotency-Keys; retry later or"
        " without a key"
    ),
    "limit-reached:key-bytes": (
        "unexpired Idempotency-Keys have reached the limit of {limit} bytes; retry later or"
        " without a key"
    ),
    "overloaded:answers": "this node has too many bytes of unacknowledged responses; retry",
    "overloaded:requests": "this node has too many requests in flight; retry",
    "stale": "this is a late duplicate of a completed request; it was not executed",
    "stale:lane": "Idempotency-Key {key} has a successor in its lane, so it was not executed now",
}
"""Message templates by slug, or by `slug:reason` if a slug has several. Any command can have the
errors above; `explain` adds those of each resource."""


def explain(sentences: Sentences) -> None:
    """Declare the messages of a resource's errors, at the end of the module of its commands."""
    assert SENTENCES.keys().isdisjoint(sentences), "two resources explain one error"
    SENTENCES.update(sentences)
