"""Long reckonings a little at a time, so that everybody else has a turn in between."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TypeVar

_T = TypeVar("_T")


async def in_slices(
    items: Iterable[_T], size: int, cost: Callable[[_T], int] = lambda item: 1
) -> AsyncIterator[_T]:
    """Iterate over items, yielding to the event loop after every `size` of them.

    The items must not depend on state that can change in between.

    Args:
        cost: returns how much an item counts towards `size`.
    """
    spent = 0
    for item in items:
        yield item
        spent += cost(item)
        if spent >= size:
            spent = 0
            await asyncio.sleep(0)
