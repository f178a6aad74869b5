"""A client that keeps renewing a session, and measures the time without commits."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from chaos.simulation.cluster import allowances
from chaos.simulation.cluster.builds import TOO_OLD
from chaos.simulation.cluster.recovery import recovery_time, remove_limits
from chaos.simulation.violation import Violation
from raftcoord.commands.sessions import SessionBounds
from raftcoord.errors import LimitReached

if TYPE_CHECKING:
    from chaos.simulation.clients.agents import SimAgent
    from chaos.simulation.cluster.world import World

HOST = "holder"
POLL = 0.05
"""Virtual seconds between two checks of the session, at the usual election timeout. This is the
harness's resolution, not an allowance.
"""
RENEWALS = 16
"""Renewals per `bound` and member. They do not wait for each other."""


class Holder:
    """The holder of a session, which the constructor opens.

    It sees a commit in the members' state, and not in a response: a node gives up on a request
    after 5 s, which is less than a commit takes on the slowest disks.

    Args:
        majority: the members that it sends its requests to.
        bound: the most virtual seconds between two renewals that commit. It is also the
            session's ttl, unless it is below the minimum.

    Attributes:
        longest_outage: the most virtual seconds without such a commit so far.
    """

    def __init__(self, world: World, majority: Sequence[str], bound: float) -> None:
        self._world = world
        self._majority = majority
        self._bound = bound
        self._ttl = max(round(bound, 3), SessionBounds.SESSION_TTL_MIN / 1000)
        self._session = 0
        self.longest_outage = 0.0
        # A member of the majority may be cut off from a leader outside it, so each gets renewals.
        # They must not wait for a request to open the session, which may take seconds there.
        openers = [world.clients.agent(f"{HOST}.open.{name}", nodes=(name,)) for name in majority]
        self._agents = [world.clients.agent(f"{HOST}.{name}", nodes=(name,)) for name in majority]
        with world.loop.host(HOST):
            jobs = (*map(self._open, openers), *map(self._renew, self._agents))
            self._tasks = [world.loop.create_task(job) for job in jobs]
        what = f"the majority {' '.join(majority)} opens a session"
        world.until(self._is_open, 2 * recovery_time(world), what)

    def _is_open(self) -> bool:
        return self._session > 0

    async def _open(self, agent: SimAgent) -> None:
        ttl = self._ttl
        while not self._is_open():
            opened = await agent.ask("session.open", ttl=ttl, give_up_after=0.75 * ttl)
            if opened.ok and self._session == 0:
                # `check_coverage` demands one response, and later commits may be too slow for that.
                number = int(opened.answer["id"])
                kept = await agent.ask("session.keepalive", id=number, give_up_after=0.75 * ttl)
                self._session = self._session or (number if kept.ok else 0)
            elif opened.slug == LimitReached.slug:
                remove_limits(self._world)
            await agent.pause(POLL)
        agent.close()

    async def _renew(self, agent: SimAgent) -> None:
        interval = self._bound / RENEWALS
        while not self._is_open():
            await agent.pause(POLL)
        while not agent.stopping:
            due = agent.seconds() + interval
            await agent.ask("session.keepalive", id=self._session, give_up_after=interval)
            await agent.pause(max(due - agent.seconds(), 0.0))
        await agent.ask("session.close", id=self._session, give_up_after=interval)
        agent.close()

    def _progress(self) -> tuple[int, int]:
        """Return the session's deadline and last renewal, as far as the majority knows them."""
        machines = filter(None, (self._world.hosts[name].machine for name in self._majority))
        session = max(machines, key=lambda it: it.revision).sessions.table.get(self._session)
        if session is None:
            raise self._violation("lets a session expire that is being renewed")
        indices = self._world.renewals.last_index
        return session.expires, max(indices.get((it, self._session), 0) for it in self._majority)

    def _journal_files(self) -> dict[str, int]:
        """Return the number of the file that each running member of the majority appends to."""
        nodes = {name: self._world.hosts[name].node for name in self._majority}
        return {name: it.core.log._segment.number for name, it in nodes.items() if it}

    def _time_for_files(self, before: dict[str, int]) -> float:
        """Return the most seconds that a member has needed for new files since `before`."""
        seconds = [
            allowances.further_files(number - before.get(name, number), env.sync[1])
            for name, number in self._journal_files().items()
            if (env := self._world.hosts[name].env)
        ]
        return max(seconds, default=0.0)

    def _lacks_entries(self) -> bool:
        """Return whether an earlier fault still cuts a member of the majority off from the log."""
        now = self._world.loop.time()
        return any(now < self._world.withheld_until.get(name, 0.0) for name in self._majority)

    def _awaits_upgrade(self) -> bool:
        """Return whether a member of the majority has exited because of an earlier downgrade."""
        return any(TOO_OLD in (self._world.hosts[it].stopped_for or "") for it in self._majority)

    def _violation(self, text: str) -> Violation:
        names = " ".join(self._majority)
        return Violation("progress", f"the majority {names} {text}; {self._world.describe()}")

    def check(self, seconds: float) -> None:
        """Run the cluster for `seconds`, and close the session. Raises the first violation.

        An outage that is partly excused prolongs the run, which could otherwise end within the
        excuse and miss that the majority never commits again.
        """
        world = self._world
        progress, committed_at, delay = self._progress(), world.loop.time(), 0.0
        files = self._journal_files()
        poll = POLL * world.profile.stretch
        is_excused = False
        for count in range(round((seconds + recovery_time(world) + self._bound) / poll)):
            if count >= round(seconds / poll) and not is_excused:
                break
            world.run(poll)
            has_earlier_fault = self._lacks_entries() or self._awaits_upgrade()
            if has_earlier_fault or allowances.receives_snapshot(world, self._majority):
                committed_at = world.loop.time()
                is_excused = True
            delay = max(delay, allowances.late_messages(world, self._majority))
            is_excused = is_excused or delay > 0
            outage = world.loop.time() - committed_at - delay - self._time_for_files(files)
            self.longest_outage = max(self.longest_outage, outage)
            if self.longest_outage > self._bound:
                raise self._violation(f"commits no renewal for {self._bound:.2f} s")
            if self._progress() > progress:
                progress, committed_at, delay = self._progress(), world.loop.time(), 0.0
                files = self._journal_files()
                is_excused = False
        for agent in self._agents:
            agent.stop()
        # An opener at a member without a leader may still be waiting out its two requests.
        world.until(lambda: all(it.done() for it in self._tasks), 2 * self._ttl, "the holder stops")
