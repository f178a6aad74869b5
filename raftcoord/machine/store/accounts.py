"""Memory use of the tables, by feature, by owner and by identity.

The budget's shares go by identity from feature level 5 on, if access control is on, and otherwise
by owner. Both are always counted, so neither change needs a pass over the rows.

Sizes are computed from the records and never measured, so all nodes arrive at the same numbers.
They decide which commands the budget rejects: a change to a size needs a new feature level.
`tests/machine/store/test_accounts.py` compares them with the memory that CPython allocates.
"""

from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from raftcoord.commands.bounds import layers

DICT_BYTES: Final = 150
LIST_BYTES: Final = 64
DICT_ITEM_BYTES: Final = 65
LIST_ITEM_BYTES: Final = 40


class Cost(Struct, frozen=True):
    """Declaration of how the rows of a table are charged, in addition to their MessagePack.

    Args:
        account: the feature that the table belongs to.
        row: bytes per row for its Python objects, its index entries and its deadline. 0 if the
            table is not charged: it has a small fixed limit, or another table pays for it.
        owner: returns the owner of a key and record, such as the name of a slot.
        payload: returns the part of a record that a caller has defined, such as `meta`. It is
            charged per object. A packed table needs none.
        extra: returns further bytes for a record whose objects or index entries vary in number.
        identity: returns the identity that pays for a key and record, or "" for none. The default
            is the owner. Its result must not change while the record is stored.
    """

    account: str = "other"
    row: int = 200
    owner: Callable[[Any, Any], str] | None = None
    payload: Callable[[Any], Any] | None = None
    extra: Callable[[Any], int] | None = None
    identity: Callable[[Any, Any], str] | None = None

    def is_same(self, key: Any, one: Any, other: Any) -> bool:
        """Return whether two records of equal length have the same charge, owner and identity."""
        return not (
            (self.payload and self.payload(one) is not self.payload(other))
            or (self.extra and self.extra(one) != self.extra(other))
            or (self.owner and self.owner(key, one) != self.owner(key, other))
            or (self.identity and self.identity(key, one) != self.identity(key, other))
        )


class Account:
    """Bytes that the tables of one feature use.

    Attributes:
        by_owner: owner → bytes, for the tables that declare an owner.
        by_identity: identity → bytes, for the rows that an identity pays for.
    """

    __slots__ = ("by_identity", "by_owner", "bytes", "name")

    def __init__(self, name: str) -> None:
        self.name = name
        self.bytes = 0
        self.by_owner: dict[str, int] = {}
        self.by_identity: dict[str, int] = {}


def payload_bytes(value: Any) -> int:
    """Return the bytes that a decoded JSON value takes in addition to its MessagePack."""
    size = 0
    for containers in layers(value):
        for one in containers:
            if type(one) is dict:
                size += DICT_BYTES + DICT_ITEM_BYTES * len(one)
            else:
                size += LIST_BYTES + LIST_ITEM_BYTES * len(one)
    return size
