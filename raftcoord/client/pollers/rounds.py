"""The values that a `Poller` exchanges with the program's functions."""

import hashlib
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import Any, Final
from uuid import UUID

from raftcoord.client.errors import Misused
from raftcoord.client.rings.tasks import BasePartition
from raftcoord.shared import arguments

PARTITIONS: Final = 256
MAX_FENCE_NAME: Final = 256
"""Bytes."""
KEY_TYPES: Final = "text, integers or UUIDs"
_CONTROL: Final = re.compile("[\0-\x1f\x7f-\x9f]")

Function = Callable[..., Any]


class Round(BasePartition):
    """One call of a `Poller`'s function, for one key. `str()` returns that key as text.

    Pass it in `guards=` to reject a write to the cluster once another worker has the key. After
    the call has ended, that raises `Misused`.

    Attributes:
        key: the value that the `keys` function has returned.
        token: fencing token, greater than that of every earlier owner of the key. `sql.fence`
            takes the round itself.
    """

    def __init__(self, ring: str, partition: int, token: int, *, key: Any, text: str) -> None:
        super().__init__(ring, partition, token)
        self.key = key
        self._text = text
        self._has_ended = False

    def __str__(self) -> str:
        return self._text

    def _label(self) -> str:
        return f"{self.ring}/{self._text}"

    def _check_usable(self) -> None:
        # The key's later rounds in this worker have the same token, so no check of it would fail.
        if self._has_ended:
            text = f"the round for key {self._label()} has ended, and can protect no further write"
            raise Misused(f"{text}; let it wait for the work that it starts", reason="round-over")

    def _fence_name(self) -> str:
        # Each key has its own fence, or a round would wait for those of its whole partition.
        escaped = self._text.replace("%", "%25").replace("/", "%2F")
        name = f"{self.ring}/{escaped}"
        if len(name.encode()) > MAX_FENCE_NAME or _CONTROL.search(name):
            return f"sha256:{hashlib.sha256(name.encode()).hexdigest()}"
        return name


class PollerDatabase(ABC):
    """What a `Poller` needs of `sql.Database`, which the client must not import.

    Both methods return a function of the same kind, plain or coroutine, without the connection.
    Each of its calls is one transaction. They raise WrongType for an unsuitable function.
    """

    @abstractmethod
    def _listing(self, function: Function, timeout: float) -> Callable[[], Any]:
        """Wrap a `keys` function. The wrapper passes the result through `listed` or its twin."""

    @abstractmethod
    def _polling(self, function: Function, timeout: float) -> Callable[[Round, bool], Any]:
        """Wrap a `poll` function. The wrapper takes the round, and whether to fence it.

        Args:
            timeout: seconds after which the database frees the fence of a frozen worker.
        """


def listed(found: Any) -> list[Any]:
    """Return what a `keys` function has returned or yields, as a list. Raises WrongType."""
    if isinstance(found, str | bytes) or not isinstance(found, Iterable):
        text = f"the keys function must return a list of {KEY_TYPES}, not {type(found).__name__}"
        raise arguments.WrongType(text, field="keys", allowed=f"a list of {KEY_TYPES}")
    return list(found)


async def async_listed(found: Any) -> list[Any]:
    """Do the same as `listed` for a coroutine, an asynchronous iterator, or either's result."""
    if hasattr(found, "__await__"):
        found = await found
    return [key async for key in found] if hasattr(found, "__aiter__") else listed(found)


def by_text(keys: list[Any]) -> dict[str, Any]:
    """Return keys by the text that places them on the ring. Raises WrongType, Malformed."""
    kinds = set(map(type, keys))
    if kinds <= {int, UUID}:
        return dict(zip(map(str, keys), keys, strict=True))
    return {_text_of(key): key for key in keys}


def _text_of(key: object) -> str:
    if isinstance(key, str):
        return key if type(key) is str and key.isascii() else arguments.name("a key", key)
    if isinstance(key, int) and not isinstance(key, bool):
        return str(int(key))
    if isinstance(key, UUID):
        return str(key)
    text = (
        f"the keys function has returned the {type(key).__name__} {arguments.shown(key)}; keys must"
        f" be {KEY_TYPES}, such as a row's id"
    )
    raise arguments.WrongType(text, field="keys", allowed=KEY_TYPES)
