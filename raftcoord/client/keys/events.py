"""Watches of keys. `raftcoord.server.routes.keys.watch` describes the messages."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import groupby
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import quote

from raftcoord.client.keys.values import KeyChange, change_of, parse_integer
from raftcoord.client.runtime.clock import now
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.watches import RESYNC, EventSource
from raftcoord.errors import RevisionForgotten
from raftcoord.shared import arguments

START: Final = "start"
CURRENT: Final = "current"
_T = TypeVar("_T")


class KeyEvent(NamedTuple):
    """A message of a watch.

    Attributes:
        kind: `start`, `current` or `resync`; empty for the changes of a commit.
        arrived: time of its arrival (`clock.now`).
    """

    kind: str
    version: int
    changes: list[KeyChange]
    arrived: float


class _KeySource(EventSource[_T]):
    """A watch of the keys with a prefix, after the version `since` or else from now."""

    def __init__(self, connection: ClusterConnection, prefix: str, since: int | None) -> None:
        self.prefix = arguments.name("prefix", prefix)
        target = f"/v1/keys:watch?prefix={quote(self.prefix, safe='')}"
        start = "" if since is None else f"&since={parse_integer('since', since)}"
        super().__init__(connection, target, start)


class KeyEvents(_KeySource[KeyEvent]):
    """All messages of a watch."""

    def _parse(self, kind: str, data: Any) -> list[KeyEvent]:
        changes = [change_of(change) for change in data.get("changes", ())]
        return [KeyEvent(kind, data["version"], changes, now())]


class KeyChanges(_KeySource[Any]):
    """The changes of a watch, one by one."""

    def _parse(self, kind: str, data: Any) -> list[KeyChange | RevisionForgotten]:
        if kind == RESYNC:
            text = (
                f"the watch has missed changes up to version {data['version']}: it fell too far"
                " behind, or the cluster was restored; list the keys again, or use a mirror"
            )
            return [RevisionForgotten(text, oldest=data["version"])]
        return [change_of(change) for change in data.get("changes", ())]

    async def next(self, timeout: float = math.inf) -> KeyChange | None:
        """See `EventSource.next`. It raises RevisionForgotten once for each gap."""
        change: KeyChange | RevisionForgotten | None = await super().next(timeout)
        if isinstance(change, RevisionForgotten):
            raise change
        return change

    async def next_commit(self, timeout: float) -> list[KeyChange]:
        """Return the unread changes of the next commit; none after `close`. Raises as `next`."""
        first = await self.next(timeout)
        if first is None:
            return []
        # A node sends each commit in one message, so the rest of it has arrived.
        rest = self.take(lambda one: isinstance(one, KeyChange) and one.version == first.version)
        return [first, *rest]


def split_commits(
    changes: Iterator[KeyChange | RevisionForgotten],
) -> Iterator[tuple[list[KeyChange] | RevisionForgotten, int]]:
    """Yield the commits and the gaps in the backlog of `KeyChanges`, as the units of a `Loan`."""
    for version, group in groupby(
        changes, lambda one: one.version if isinstance(one, KeyChange) else one
    ):
        commit: list[Any] = list(group)
        yield version if isinstance(version, RevisionForgotten) else commit, len(commit)
