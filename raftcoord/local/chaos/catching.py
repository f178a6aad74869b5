"""Freezing a process while it holds a lease.

A long section is easy to hit: list the holders, and freeze one. A section of 2 ms has ended by the
time the list arrives. So the search also tries the opposite order: freeze a process, ask whether it
holds anything, and else let it continue at once.

However, the cluster lists a holder before the process has read its grant, and a client that reads
an expired grant discards it. Such a freeze tests nothing, and with short sections it is the usual
case. A holder is known to be *at work* only if it has held its lease for SETTLED, or if all its
threads wait for something although the grant has been sent.

Only the process that the session names is frozen, with its helpers, such as the command of
`lock run`. The other workers of a web server are its rivals, and must keep running. The id in a
session only selects among the copies' processes; no other process is ever signalled.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from random import Random

from raftcoord.local.chaos.copies import Copy, by_pid
from raftcoord.local.chaos.families import Families, family_of
from raftcoord.local.chaos.leases import Lease, read_leases, read_sessions
from raftcoord.local.chaos.observer import POLL_INTERVAL, Observer
from raftcoord.local.processes import Identity, is_blocked
from raftcoord.shared import system

IN_FLIGHT = 0.25
"""Seconds allowed for a request that is under way, and for the error of a lease's expiry time."""
SETTLED = 0.1
"""Seconds after which a holder has read its grant, even on a busy machine."""
CHOOSY_FOR, CHOOSY_LOOKS = 1.0, 5
"""Seconds, and at least looks at the holders, for which a search accepts only holders at work."""
PROBES = 5
"""Processes that are frozen on trial between two looks at the holders."""
HEAD_START = 0.0005
"""Most seconds that a holder gets for reading its grant, if it was found by freezing it."""


@dataclass(frozen=True)
class Catch:
    """A frozen holder.

    Attributes:
        frozen: the ids of the frozen processes.
        is_named: whether the lease's session names one of them. Otherwise the whole copy is frozen,
            and was chosen at random.
        is_at_work: whether the holder is known to have read its grant.
    """

    lease: Lease
    copy: Copy
    frozen: frozenset[int]
    is_named: bool
    is_at_work: bool


class Catcher:
    """The search for holders among the copies.

    Attributes:
        families: those of all leases that `look` has returned.
    """

    def __init__(self, observer: Observer, copies: list[Copy]) -> None:
        self.families = Families()
        self._observer, self._copies = observer, copies
        self._sessions_name_copies = False

    async def look(self) -> list[Lease]:
        """Read the leases, and note their families."""
        leases = await self._observer.ask(read_leases)
        self.families.see(leases)
        return leases

    async def catches(
        self, rng: Random, seconds: float, deadline: float = math.inf
    ) -> AsyncGenerator[Catch, None]:
        """Yield holders for `seconds`. Each stays frozen until the iteration goes on or closes.

        The first half of that time is reserved for the families whose turn it is.

        Args:
            deadline: when a holder must have been overtaken, on the monotonic clock.
        """
        began = time.monotonic()
        earlier = {lease: lease.expires_at for lease in await self.look()}
        seen_at: dict[Lease, float] = {}
        looks = 0
        is_reserved = True
        while time.monotonic() < began + seconds:
            looks += 1
            await asyncio.sleep(rng.uniform(0, POLL_INTERVAL))
            owners = by_pid(self._copies)
            sessions = (await self._observer.ask(read_sessions)).values()
            clients = {one.pid for one in sessions if one.pid is not None and one.pid in owners}
            self._sessions_name_copies |= bool(clients)
            leases = await self.look()
            now = time.monotonic()
            seen_at = {lease: seen_at.get(lease, now) for lease in leases}
            if self._sessions_name_copies:
                leases = [lease for lease in leases if lease.pid in clients]
            else:
                # A lease that is neither new nor renewed may belong to a dead copy.
                leases = [x for x in leases if x.expires_at > earlier.get(x, 0) + IN_FLIGHT]
            due = self.families.due(deadline)
            if is_reserved and now > began + seconds / 2:
                is_reserved = False
                self.families.skip(due)
            wanted = due if is_reserved else set()
            leases = _among(leases, wanted)
            is_choosy = now < began + CHOOSY_FOR or looks <= CHOOSY_LOOKS
            if clients and not leases and not is_choosy:
                leases = await self._probe([owners[pid] for pid in sorted(clients)], wanted, rng)
            if not leases:
                continue
            lease = rng.choice(leases)
            copy, process = owners.get(lease.pid) or (rng.choice(self._copies), None)
            copy.has_started = True
            is_settled = now >= seen_at.get(lease, now) + SETTLED
            is_at_work = is_settled or (process is not None and is_blocked(process.pid))
            if is_choosy and not is_at_work:
                if system.LINUX:
                    continue
                # With `ps`, a whole section can pass between two looks. Wait for this one instead.
                await asyncio.sleep(SETTLED)
                is_at_work = True
            with copy.tree.frozen(process, spared=clients) as frozen:
                if await self._is_still_held(lease):
                    yield Catch(lease, copy, frozen, process is not None, is_at_work)

    async def _probe(
        self, clients: list[tuple[Copy, Identity]], families: set[str], rng: Random
    ) -> list[Lease]:
        """Freeze processes briefly until one holds leases among `families`, and return those."""
        for copy, process in rng.choices(clients, k=PROBES):
            with copy.tree.frozen(process):
                leases = await self.look()
            if held := [lease for lease in _among(leases, families) if lease.pid == process.pid]:
                # The event loop cannot sleep for less than 1 ms.
                time.sleep(rng.uniform(0, HEAD_START))  # noqa: ASYNC251
                return held
        return []

    async def _is_still_held(self, lease: Lease) -> bool:
        """Return whether a lease outlasts a release that was sent just before the freeze."""
        deadline = time.monotonic() + IN_FLIGHT
        while lease in await self.look():
            if time.monotonic() > deadline:
                return True
            await asyncio.sleep(POLL_INTERVAL)
        return False


def _among(leases: list[Lease], families: set[str]) -> list[Lease]:
    """Return the leases of these families, or all leases if no family is given."""
    return [lease for lease in leases if not families or family_of(lease) in families]
