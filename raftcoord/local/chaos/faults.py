"""The faults. Each is healed before the next begins, so the timeline shows cause and effect."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from random import Random

from raftcoord.local.chaos.copies import Copy
from raftcoord.local.chaos.leases import Lease, read_leases
from raftcoord.local.chaos.schedule import schedule
from raftcoord.local.errors import ClusterError
from raftcoord.local.http import NoResponse
from raftcoord.local.supervision.handlers import UNTIL_READY, Caller, ControlHandlers
from raftcoord.local.supervision.member import Member
from raftcoord.local.supervision.monitor import Say
from raftcoord.local.supervision.supervisor import Supervisor

POLL_INTERVAL = 0.05
SECONDS_PER_FAULT = 6.0
"""Time that a frozen holder leaves to each kind of fault that has not run yet."""
SEARCH_TIMEOUT = 10.0
"""Seconds to look for a holder, and for its successor."""
IN_FLIGHT = 0.25
"""Seconds allowed for a request that is under way, and for the error of a lease's expiry time."""
_SILENT = Caller(lambda line: None, "")


async def until(reached: Callable[[], object], seconds: float) -> bool:
    """Poll a condition. Return False on timeout."""
    deadline = time.monotonic() + seconds
    while not reached():
        if time.monotonic() >= deadline:
            return False
        await asyncio.sleep(POLL_INTERVAL)
    return True


class Nemesis:
    """The source of faults for a cluster and the copies that use it.

    Attributes:
        injected: the number of faults by kind.
        overtaken: how often the lease of a frozen copy has passed to another client.
    """

    def __init__(self, supervisor: Supervisor, copies: list[Copy], say: Say) -> None:
        self.injected: Counter[str] = Counter()
        self.overtaken = 0
        self._supervisor, self._copies, self._say = supervisor, copies, say
        self._nodes = ControlHandlers(supervisor)
        self._sessions_name_copies = False

    async def run(self, kinds: Collection[str], seed: int, seconds: float) -> None:
        """Inject faults for `seconds`, and heal the last one. Raises ClusterError."""
        end = time.monotonic() + seconds
        started_by = time.monotonic() + min(seconds / 4, SECONDS_PER_FAULT)
        while time.monotonic() < started_by and not await self._leases():  # noqa: ASYNC110
            await asyncio.sleep(POLL_INTERVAL)
        for kind, rng in schedule(kinds, seed):
            # On a slow machine, the run grows rather than omit a kind.
            overtime = 0 if self.injected[kind] else seconds / 2
            if (left := end - time.monotonic()) <= -overtime:
                return
            self.injected[kind] += 1
            duration, calm = rng.uniform(1, 2), rng.uniform(1, 1.5)
            match kind:
                case "freeze-holder":
                    reserved = SECONDS_PER_FAULT * (len(kinds) - len(self.injected))
                    limit = max(left - reserved, left * 0.6, SECONDS_PER_FAULT)
                    await self._freeze_holder(rng, duration, limit)
                case "kill-copy":
                    copy = rng.choice(self._copies)
                    copy.kill()
                    self._say(f"killed {copy.name}")
                case "kill-leader":
                    await self._kill_leader()
                case "freeze-leader":
                    await self._freeze_leader(duration)
                case "lose-majority":
                    await self._lose_majority(rng, 2 * duration)
            await asyncio.sleep(calm)

    # Nodes.

    async def _leader(self) -> Member:
        monitor = self._supervisor.monitor
        await until(lambda: monitor.leader, UNTIL_READY)
        if monitor.leader is None:
            raise ClusterError(f"the nodes elected no leader in {UNTIL_READY:g} s")
        return next(node for node in monitor.members if node.id == monitor.leader[0])

    async def _kill_leader(self) -> None:
        leader = await self._leader()
        await self._nodes.kill(leader, _SILENT)
        self._say(f"killed the leader, node {leader.id}")
        self._say(f"node {(await self._leader()).id} leads")
        await self._restart([leader])

    async def _freeze_leader(self, duration: float) -> None:
        leader = await self._leader()
        await self._nodes.pause(leader, _SILENT)
        self._say(f"froze the leader, node {leader.id}")
        self._say(f"node {(await self._leader()).id} leads")
        await asyncio.sleep(duration)
        await self._nodes.resume(leader, _SILENT)
        self._say(f"node {leader.id} continues")

    async def _lose_majority(self, rng: Random, duration: float) -> None:
        nodes = rng.sample(self._supervisor.members, 2)
        for node in nodes:
            await self._nodes.kill(node, _SILENT)
        self._say(f"killed nodes {nodes[0].id} and {nodes[1].id}; the cluster has no majority")
        await asyncio.sleep(duration)
        await self._restart(nodes)

    async def _restart(self, nodes: list[Member]) -> None:
        for node in nodes:
            self._supervisor.start(node)
        names = " and ".join(f"node {node.id}" for node in nodes)
        if not await until(lambda: all(node.phase == "ready" for node in nodes), UNTIL_READY):
            raise ClusterError(f"{names} did not restart in {UNTIL_READY:g} s")
        self._say(f"restarted {names}")

    # Holders.

    async def _freeze_holder(self, rng: Random, duration: float, seconds: float) -> None:
        """Freeze a holder until its successor has worked for `duration`, or else any copy.

        Args:
            seconds: the longest wait for the successor.
        """
        deadline = time.monotonic() + seconds
        search_end = time.monotonic() + min(SEARCH_TIMEOUT, seconds / 2)
        earlier = {lease: lease.expires_at for lease in await self._leases()}
        while time.monotonic() < search_end:
            await asyncio.sleep(rng.uniform(0, POLL_INTERVAL))
            owners, leases = self._copies_by_pid(), await self._leases()
            candidates = [lease for lease in leases if lease.pid in owners]
            self._sessions_name_copies |= bool(candidates)
            if not self._sessions_name_copies:
                # A lease that is neither new nor renewed may belong to a dead copy.
                candidates = [x for x in leases if x.expires_at > earlier.get(x, 0) + IN_FLIGHT]
            if not candidates:
                continue
            lease = rng.choice(candidates)
            is_known = lease.pid in owners
            copy = owners.get(lease.pid) or rng.choice(self._copies)
            copy.has_started = True
            with _frozen(copy):
                if not await self._is_still_held(lease):
                    continue
                which = ", which holds" if is_known else " at random; it may hold"
                self._say(f"froze {copy.name}{which} {lease}")
                was_holder = await self._await_expiry(lease, deadline, is_known=is_known)
                if was_holder:
                    await asyncio.sleep(duration)
            self._say(f"{copy.name} continues")
            if was_holder:
                return
        copy = rng.choice(self._copies)
        with _frozen(copy):
            self._say(f"froze {copy.name} at random, because no copy was caught holding anything")
            await asyncio.sleep(duration)
        self._say(f"{copy.name} continues")

    async def _is_still_held(self, lease: Lease) -> bool:
        """Return whether a lease outlasts a release that was sent just before the freeze."""
        if lease not in await self._leases():
            return False
        await asyncio.sleep(IN_FLIGHT)
        return lease in await self._leases()

    async def _await_expiry(self, lease: Lease, deadline: float, *, is_known: bool) -> bool:
        """Wait until a lease has passed on. Return False if its holder turns out not to be frozen.

        Args:
            is_known: whether its session names the frozen copy. Then a later expiry is no renewal
                by another copy, but the work of a new leader.
        """
        before: list[Lease] = []
        while lease in (leases := await self._leases()):
            latest = leases[leases.index(lease)]
            if not is_known and latest.expires_at > lease.expires_at + IN_FLIGHT:
                return False
            if time.monotonic() > deadline:
                self._say(f"the run is too short to wait until the lease on {lease.subject} ends")
                return True
            lease, before = latest, leases
            await asyncio.sleep(POLL_INTERVAL * 2)
        if time.monotonic() < lease.expires_at - IN_FLIGHT:
            return False
        deadline = min(deadline, time.monotonic() + SEARCH_TIMEOUT)
        while (successor := lease.successor(before, leases)) is None:
            if time.monotonic() > deadline:
                self._say(
                    f"the lease on {lease.subject} expired, but no other copy was seen with it"
                )
                return True
            await asyncio.sleep(POLL_INTERVAL)
            leases = await self._leases()
        self.overtaken += 1
        copy = self._copies_by_pid().get(successor.pid)
        gain = successor.subject if successor.token is None else f"token {successor.token}"
        self._say(f"{copy.name if copy else 'another client'} got {gain}")
        return True

    def _copies_by_pid(self) -> dict[int | None, Copy]:
        """Map process ids to copies. The id in a session selects a copy, and is never signalled."""
        return {process.pid: copy for copy in self._copies for process in copy.tree.processes()}

    async def _leases(self) -> list[Lease]:
        deadline = time.monotonic() + UNTIL_READY
        while True:
            try:
                return await read_leases((await self._leader()).place.port)
            except NoResponse as error:
                if time.monotonic() > deadline:
                    raise ClusterError(f"the holders cannot be listed: {error}") from error
                await asyncio.sleep(POLL_INTERVAL)


@contextlib.contextmanager
def _frozen(copy: Copy) -> Iterator[None]:
    tree = copy.tree
    try:
        tree.freeze()
        yield
    finally:
        tree.signal(signal.SIGCONT)
