"""Response bodies for keys."""

from typing import Any, NotRequired, TypedDict

from raftcoord.server.schemas.common import Next, SessionId


class KeyEntry(TypedDict):
    """A key.

    Attributes:
        value: its value, if that is JSON.
        data: its value, if that is binary; base64 in JSON.
        text: its JSON as it is stored, with `text=true`. An etcd client's `1.10` is 1.1 as a value.
        size: bytes in its value, in a list with `values=false` or `preview`.
        preview: the start of its stored value, in a list with `preview`; absent if that start is
            not UTF-8.
        version: the version of the keys at its last change.
        created: the version of the keys at its creation.
        expires_in: seconds until it is deleted, if it has a TTL.
    """

    key: str
    value: NotRequired[Any]
    data: NotRequired[bytes]
    text: NotRequired[str]
    size: NotRequired[int]
    version: int
    created: int
    session: NotRequired[SessionId]
    expires_in: NotRequired[float]
    preview: NotRequired[str]


class Keys(TypedDict):
    """A page of keys, sorted by their bytes.

    Attributes:
        version: the version of the keys that the page shows. Pass it with the next page, or watch
            from it.
        folders: with `delimiter`, the prefixes that stand for the keys below them. Each ends with
            the delimiter.
        omits_names: without `delimiter`, present if the list has left out keys whose names are not
            UTF-8, which only etcd's protocol allows.
    """

    keys: list[KeyEntry]
    version: int
    next: Next[str]
    folders: NotRequired[list[str]]
    omits_names: NotRequired[bool]


class KeyWritten(TypedDict):
    """A key that was written.

    Attributes:
        version: its new version, which `If-Match` and conditions compare.
    """

    key: str
    version: int


class KeyDeleted(TypedDict):
    """The result of a deletion.

    Attributes:
        deleted: false if the key did not exist.
        version: the version of the keys after the request.
    """

    key: str
    deleted: bool
    version: int


class OperationResult(TypedDict):
    """The result of one operation; empty for a put.

    Attributes:
        deleted: the number of keys that a deletion has removed.
        value: the sum after an addition.
    """

    deleted: NotRequired[int]
    value: NotRequired[int]


class KeysCommitted(TypedDict):
    """The result of a commit.

    Attributes:
        version: the version of the keys after the commit, and so of each key that it wrote.
        results: one for each operation, in order.
        more: a deletion stopped at its `limit` although further keys remain.
    """

    version: int
    results: list[OperationResult]
    more: bool
