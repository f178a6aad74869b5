"""The final reads: all readable state, from every node."""

from __future__ import annotations

from typing import Any

from chaos.checkers.common.responses import NATIVE
from chaos.history import Operation
from chaos.workloads.driver.caller import Caller

PAGE = 1_000
TRIES = 6
"""Attempts per read. The one-hour retention may expire between two nodes' responses, which changes
the revision.
"""


async def read_everything(caller: Caller) -> bool:
    """Read everything from all nodes; return whether they served each read at one revision."""
    agreed = await _everywhere(caller, "locks.list", limit=PAGE)
    agreed &= await _everywhere(caller, "sessions.list", limit=PAGE)
    agreed &= await _everywhere(caller, "elections.list", limit=PAGE)
    agreed &= await _everywhere(caller, "rings.list", limit=PAGE)
    rings = await caller.ask("rings.list", limit=PAGE)
    for ring in rings.answer.get("rings", ()):
        if ring["name"].startswith(caller.name_prefix) and NATIVE not in ring["name"]:
            agreed &= await _everywhere(caller, "ring.read", ring=ring["name"])
    after: int | None = 0
    while after is not None:
        agreed &= await _everywhere(caller, "transactions.list", limit=PAGE, after=after)
        page = await caller.ask("transactions.list", limit=PAGE, after=after)
        following = page.answer.get("next")
        after = following if page.ok and following is not None and following > after else None
    return bool(agreed)


async def _everywhere(caller: Caller, kind: str, **arguments: Any) -> bool:
    for _ in range(TRIES):
        answers: list[Operation] = [
            await caller.ask(kind, node=node, **arguments) for node in caller.nodes
        ]
        if all(item.ok for item in answers) and len({item.revision for item in answers}) == 1:
            return True
    return False
