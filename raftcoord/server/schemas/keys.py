"""Response bodies for keys."""

from typing import Any, NotRequired, TypedDict


class KeyEntry(TypedDict):
    """A key. It has either `value`, which is any JSON, or `data`, which is binary.

    `version` is that of its last change, and `created` that of its creation. A list without values
    has `size` instead, in bytes.
    """

    key: str
    value: NotRequired[Any]
    data: NotRequired[bytes]
    size: NotRequired[int]
    version: int
    created: int
    session: NotRequired[int]
    expires_in: NotRequired[float]


class Keys(TypedDict):
    """A page of keys at `version`. Pass that, and `next` as `after`, to get the next page."""

    keys: list[KeyEntry]
    version: int
    next: str | None


class KeyWritten(TypedDict):
    """A key and its new version."""

    key: str
    version: int


class KeyDeleted(TypedDict):
    """Whether the key existed, and the version of the keys after its deletion."""

    key: str
    deleted: bool
    version: int


class OperationResult(TypedDict):
    """`deleted` counts the keys of a deletion, and `value` is the sum of an addition."""

    deleted: NotRequired[int]
    value: NotRequired[int]


class KeysCommitted(TypedDict):
    """The version of the keys after a commit, and one result for each operation.

    `more` is true if a deletion stopped at its limit although further keys remain.
    """

    version: int
    results: list[OperationResult]
    more: bool
