"""Starting, stopping, killing and pausing the processes of a simulated cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from random import Random

from chaos.history import SECOND, Fault, Line
from chaos.simulation.cluster.builds import NEW, TOO_OLD
from chaos.simulation.cluster.members import Member, Start
from chaos.simulation.cluster.membership import MembershipTracker
from chaos.simulation.cluster.participants import Participants, SimSender
from chaos.simulation.cluster.probe import Probe
from chaos.simulation.observer import Observer, Observers
from chaos.simulation.runtime.disk import SimDisk
from chaos.simulation.runtime.loop import CallbackError, VirtualLoop
from chaos.simulation.violation import Violation
from raftcoord.consensus.raft.core import LEADER
from raftcoord.errors import DataDamaged, DataMissing, NodeTooOld
from raftcoord.server.flow.departure import STUCK_AFTER
from raftcoord.server.process import Process

RESTART_DELAY = 1.0
"""Virtual seconds before a failed start is retried."""
FOREVER = float("inf")
SHUTDOWN_TIMEOUT = 8
"""Seconds after which a stop counts as hanging, without pauses, disk stalls and clients' moves."""


class Processes:
    """All hosts and their processes.

    Args:
        members: initial cluster size.
        spares: number of additional hosts.
        sync: minimum and maximum duration of a disk job, in seconds.
        observers: receive all events; raising `Violation` ends the run.

    Attributes:
        hosts: all machines.
        members: the hosts that belong to the cluster or are joining it.
        clocks_honest: whether all clocks stayed within the 1% error that leases tolerate.
        rejoin_as: start mode of a member whose data was deleted.
        lines: the history so far.
        violation: the violation that ended the run.
        began: virtual time at the start of the run.
    """

    def __init__(
        self,
        seed: int,
        *,
        members: int,
        spares: int,
        sync: tuple[float, float],
        observers: Sequence[Observer],
    ) -> None:
        self.seed = seed
        self.loop = VirtualLoop(seed)
        self.rng = Random(f"{seed}/world")
        self.began = self.loop.time()
        self.sync = sync
        self.clocks_honest = True
        self.rejoin_as: Start = "join"
        self.lines: list[Line] = []
        self.violation: Violation | None = None
        self.hosts = {f"n{n}": Member(f"n{n}", n, seed) for n in range(1, members + spares + 1)}
        self.members = {m.name: m for m in self.hosts.values() if m.number <= members}
        self.participants = Participants(self.loop, seed)
        self._membership = MembershipTracker(self.hosts)
        self.observers = Observers((self._membership, *observers), self._end_run)
        self._expected: list[tuple[str, str, float]] = []
        self._bugs: list[BaseException] = []
        self.loop.on_error = self._raised
        self.loop.net.watch = self._delivered
        for member in self.hosts.values():
            self._watch_disk(member)

    def now(self) -> int:
        """Return the history timestamp in nanoseconds."""
        return round(self.loop.time() * SECOND)

    # Process lifecycle.

    def start(self, name: str) -> None:
        """Start a process on the host's disk."""
        member = self.hosts[name]
        member.life += 1
        member.stopped_for = None
        self.observers.started(self.loop.time(), name, member.life)
        known = {other.name: other.addresses for other in self.members.values()}
        with self.loop.host(name):
            env = member.create_environment(
                self.loop, self.sync, lambda reason: self._stopped(name, reason)
            )
            sender = SimSender(self.participants, name, self.observers)
            process = member.make(env, known, sender)
            probe = Probe(self.loop, self.observers, name, member.life, process)
            self.loop.create_task(self._open(member, process, probe))

    async def _open(self, member: Member, process: Process, probe: Probe) -> None:
        try:
            await member.open(process, self.loop, probe)
        except (DataDamaged, DataMissing) as refusal:
            if not member.damaged:
                text = f"{member.name} reports corruption that no fault caused: {refusal}"
                self.fail(Violation("crash", text))
            self._end(member, str(refusal), kill=True)
            return
        except NodeTooOld as refusal:
            self._end(member, str(refusal), kill=True)
            if not self._upgrade(member, str(refusal)):
                self.fail(Violation("crash", f"{member.name} refuses to start: {refusal}"))
            return
        except OSError as failure:
            # The disk is full or failing: the process exits and the supervisor restarts it.
            self._end(member, f"{failure.strerror} at the start", kill=True)
            self.loop.later(self.loop.time() + RESTART_DELAY, self.start_again, member.name)
            return
        if member.start_as in ("init", "auto"):
            member.start_as = "normal" if process.node.core.is_voter() else "join"

    def start_again(self, name: str) -> None:
        """Start the member's process unless it is running."""
        if name in self.members and not self.loop.is_alive(name):
            self.start(name)

    def kill(self, name: str, *, power: bool = False) -> None:
        """Send SIGKILL, or with `power` cut the power and lose unsynced writes."""
        self._end(self.hosts[name], "power cut" if power else "kill", power=power)

    def stop(self, name: str, ended: Callable[[], None]) -> bool:
        """Send SIGTERM: the process rejects new requests, finishes pending ones and exits.

        `ended` is called after the exit, unless the process is killed first. Return False if the
        process has not opened its data or is already stopping.
        """
        member = self.hosts[name]
        process = member.process
        if process is None or member.stopping:
            return False
        member.stopping = True

        async def leave() -> None:
            await process.stop()
            self._end(member, "SIGTERM")
            ended()

        async def watch() -> None:
            # Count single seconds, so that a pause does not use up the allowance.
            left = SHUTDOWN_TIMEOUT + STUCK_AFTER * len(process.app.context.departure)
            while left > 0:
                await asyncio.sleep(1.0)
                left -= member.env is None or not member.env.is_stalled
            self.fail(Violation("liveness", f"{name} is still running after SIGTERM"))

        with self.loop.host(name):
            self.loop.create_task(watch())
            self.loop.create_task(leave())
        return True

    def _end(self, member: Member, why: str, *, power: bool = False, kill: bool = False) -> None:
        ran = self.loop.is_alive(member.name)
        self.loop.kill(member.name)
        member.disk.crash(member.rng, power=power)
        member.forget_process()
        if kill:
            member.stopped_for = why
        if ran:
            self.lines.append(Fault(self.now(), "kill", 0, (member.name,), detail=why))
            self.observers.stopped(self.loop.time(), member.name, member.life, why)

    def wipe(self, name: str) -> None:
        """Delete the data directory; the node will rejoin as a learner."""
        self.kill(name)
        member = self.hosts[name]
        member.disk = SimDisk()
        self._watch_disk(member)
        member.start_as, member.damaged = self.rejoin_as, False

    def pause(self, name: str) -> None:
        """Send SIGSTOP."""
        self.hosts[name].paused = True
        self.loop.pause(name)

    def resume(self, name: str) -> None:
        """Send SIGCONT."""
        if self.hosts[name].paused:
            self.hosts[name].paused = False
            self.loop.resume(name)

    def expect_stop(self, name: str, part: str, seconds: float = FOREVER) -> None:
        """Allow the process to exit within `seconds` with a reason that contains `part`."""
        self._expected.append((name, part, self.loop.time() + seconds))

    def _stopped(self, name: str, reason: str) -> None:
        self._end(self.hosts[name], reason, kill=True)
        now = self.loop.time()
        expected = any(
            host == name and part in reason and now <= until for host, part, until in self._expected
        )
        if not expected and not self._upgrade(self.hosts[name], reason):
            self.fail(Violation("crash", f"{name} exited unexpectedly: {reason}"))

    def _upgrade(self, member: Member, reason: str) -> bool:
        """Upgrade and restart an old build that exited as too old. Return whether it did."""
        if TOO_OLD not in reason or member.runs.highest == NEW.highest:
            return False
        member.levels = NEW
        self.loop.later(self.loop.time() + RESTART_DELAY, self.start_again, member.name)
        return True

    def alive(self) -> list[str]:
        """Return the members that are running and not paused."""
        return [m.name for m in self.members.values() if m.process is not None and not m.paused]

    def leader(self) -> str | None:
        """Return the live leader with the highest term."""
        leads = [
            (m.node.core.term, m.name)
            for m in self.members.values()
            if m.node is not None and m.node.core.role == LEADER
        ]
        return max(leads)[1] if leads else None

    # Ending a run.

    def fail(self, violation: Violation) -> None:
        """End the run with a violation."""
        self.violation = self.violation or violation
        self.loop.stop()

    def raise_violation(self) -> None:
        """Raise the exception that ended the run, if any."""
        if self._bugs:
            raise self._bugs[0]
        if self.violation is not None:
            raise self.violation

    def _end_run(self, error: BaseException) -> None:
        """End the run with a violation, or with a bug in an observer, client or fault."""
        if isinstance(error, Violation):
            self.fail(error)
        else:
            self._bugs.append(error)
            self.loop.stop()

    def _raised(self, error: CallbackError) -> None:
        """Handle an exception from a callback or task."""
        if isinstance(error.exception, Violation) or error.host not in self.hosts:
            self._end_run(error.exception)
        else:
            text = f"a callback of {error.host} raised {error.exception!r}\n{error.text}"
            self.fail(Violation("crash", text))

    # Network and disk events.

    def _delivered(self, source: str, target: str, sent: float, data: bytes) -> None:
        self.observers.delivered(self.loop.now, source, target, sent, data)

    def _watch_disk(self, member: Member) -> None:
        notify, time, name = self.observers.wrote, self.loop.time, member.name

        def wrote(operation: str, path: str, size: int) -> None:
            notify(time(), name, operation, path, size)

        member.disk.watch = wrote
