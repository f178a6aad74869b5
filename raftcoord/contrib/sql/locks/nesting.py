"""The refusal of a block inside another of the same `Database`, which would commit on its own.

A thread's id alone cannot tell: FastAPI enters a dependency in a thread that then serves other
requests. A context variable alone cannot either, because a task or thread may inherit the context
of a block that it runs beside. So a block counts as the outer one only if both agree.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from raftcoord.client import Misused


@dataclass(slots=True)
class _Block:
    database: object
    caller: object
    has_committed: Callable[[], bool]
    is_open: bool = True


_blocks: ContextVar[tuple[_Block, ...]] = ContextVar("raftcoord.sql.blocks", default=())


@contextmanager
def outermost(
    database: object, caller: object, has_committed: Callable[[], bool]
) -> Iterator[None]:
    """Enclose a block. Raise Misused if the caller, a thread or a task, is inside another one."""
    # The hooks that follow a commit run before the block's end, and may begin another one.
    others = [each for each in _blocks.get() if each.is_open and not each.has_committed()]
    if any(each.database == database and each.caller is caller for each in others):
        text = (
            f"a block of {database} is open already, and an inner block would commit even if"
            " the outer one rolled back: pass all names to one call of lock(), and pass that"
            " block's connection on"
        )
        raise Misused(text, reason="nested")
    block = _Block(database, caller, has_committed)
    _blocks.set((*others, block))
    try:
        yield
    finally:
        block.is_open = False  # the block may end in another context, which cannot reset this one
