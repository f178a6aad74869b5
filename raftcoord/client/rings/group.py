"""The ring members of one client, which end together when it closes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from raftcoord.client.errors import Misused
from raftcoord.client.leases import LeaseManager
from raftcoord.client.runtime import exits
from raftcoord.client.transport.cluster import ClusterConnection

if TYPE_CHECKING:
    from raftcoord.client.rings.membership import Membership


class Memberships:
    """All members of one client that have not finished ending.

    Args:
        new_leases: creates the manager of one member's sessions.

    Attributes:
        stop_deadline: the result of `stop`; None before its first call.
    """

    def __init__(
        self, connection: ClusterConnection, new_leases: Callable[[], LeaseManager]
    ) -> None:
        self.connection = connection
        self.new_leases = new_leases
        self._members: set[Membership] = set()
        self.stop_deadline: float | None = None

    def current(self) -> set[Membership]:
        """Return the members. Thread-safe."""
        return self._members.copy()

    def waits_for(self, task: asyncio.Task[Any] | None = None) -> bool:
        """Return whether `stop` would wait for the caller; see `ServedRanges.waits_for`."""
        return any(member.served.waits_for(task) for member in self.current())

    def add(self, member: Membership) -> None:
        """Add a member. Raises Misused after `stop`."""
        if self.stop_deadline is not None:
            raise Misused("the client is closed", reason="closed")
        self._members.add(member)

    def discard(self, member: Membership) -> None:
        self._members.discard(member)

    async def stop(self) -> float:
        """End all members, and wait for their blocks and callbacks.

        The wait ends `exits.STOP_TIMEOUT` after the first call: a callback may be waiting for the
        client to close. The sessions of such members expire when the client has stopped.

        Returns:
            That deadline, as a time of the running loop.
        """
        if self.stop_deadline is None:
            self.stop_deadline = asyncio.get_running_loop().time() + exits.STOP_TIMEOUT
        members = self.current()
        for member in members:
            member.end("its client was closed")
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self.stop_deadline):
                for member in members:
                    await member.has_stopped.wait()
        return self.stop_deadline

    async def wait_until_left(self) -> None:
        """Wait until the members that have stopped have also told the cluster."""
        stopped = [member for member in self.current() if member.has_stopped.is_set()]
        if stopped:
            await asyncio.wait([member.end("its client was closed") for member in stopped])
