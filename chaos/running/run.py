"""The sequence of a run.

1. Start the cluster, unless it is external, and the clients.
2. Inject each fault, then wait for an accepted write and for all nodes to be ready.
3. Stop the clients and read everything from every node.
4. Stop all processes, however the run ended.

Every wait has a timeout. If the runner is killed, the clients and the proxy exit, and on Linux so
do the nodes. The runner is single-threaded because it forks these processes.
"""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Iterator
from random import Random
from types import FrameType

from chaos import history
from chaos.checkers.counters import FRESH
from chaos.checkers.revisions import FINAL
from chaos.history import FORMAT, Header, Line, Writer
from chaos.nemesis import schedule
from chaos.nemesis.fault import FaultContext, NotReached
from chaos.nemesis.schedule import Step
from chaos.report.live import Live
from chaos.running.client_process import Plan
from chaos.running.clients import Clients
from chaos.running.external_cluster import filter_own_objects
from chaos.running.local_cluster import LocalCluster
from chaos.running.rounds import Rounds
from chaos.running.settings import Settings
from chaos.workloads import Probe
from chaos.workloads.driver.agent import Agent, drive
from chaos.workloads.driver.final_reads import read_everything
from chaos.workloads.members import Deployments
from chaos.workloads.native import Native
from cluster.harness.child import STOP_TIMEOUT
from cluster.harness.nodes import Members
from raftcoord.local.errors import ClusterError

START_TIMEOUT = 60.0
"""Seconds for a new cluster to come up."""
IDLE_TIMEOUT = 45.0
"""Seconds for the cluster to become idle; longer than the workloads' longest lease."""
INTERRUPT_TIMEOUT = 1.0
"""Seconds for the clients, and then the nodes, to exit after an interrupt. A client may wait ten
times as long for an unresponsive node; its request then has an unknown outcome.
"""
QUIET = 0.5
"""Seconds without a new revision after which the cluster counts as idle."""
SHUTDOWN_SECONDS = 8.0
"""Typical seconds for the final reads, shutdown and checking."""
SCHEDULE = "schedule.jsonl"
PROBE_PAUSE = 0.02
LIBRARY_WORKLOADS = frozenset((Native.name, Deployments.name))
SIGNALS = (signal.SIGINT, signal.SIGTERM)


class Run:
    """One run; `live` shows its progress.

    Attributes:
        recovered: number of faults that were injected and recovered from.
        loaded: the cluster started and accepted a write.
    """

    def __init__(self, settings: Settings, cluster: Members, live: Live) -> None:
        self._settings = settings
        self._cluster = cluster
        self._own = cluster if isinstance(cluster, LocalCluster) else None
        self._live = live
        self._header = Header(FORMAT, cluster.ids, self._parameters())
        self._clients = Clients(settings.folder)
        self._writer = Writer(settings.folder / "nemesis.jsonl", self._header)
        scratch = settings.folder / "faults"
        scratch.mkdir(exist_ok=True)
        self._context = FaultContext(
            scratch,
            cluster,
            self._clients,
            settings.patience,
            self._own.links if self._own else None,
            hooks=[self._clients.follow, self._show, self._raise_if_interrupted],
        )
        self._rounds = Rounds(
            self._context, self._clients, settings.kinds, self._writer.write, live.line
        )
        self._began = self._round_began = time.monotonic()
        self._longest = 0.0
        self._begun: list[Step] = []
        self.recovered = 0
        self.loaded = self.interrupted = False

    def _parameters(self) -> dict[str, object]:
        settings = self._settings
        return {
            # The client library sends requests that are not in the history.
            FRESH: self._own is not None and LIBRARY_WORKLOADS.isdisjoint(settings.workloads),
            "seed": settings.seed,
            "faults": list(settings.kinds),
            "clients": settings.clients,
            "workloads": list(settings.workloads),
            "rate": settings.rate,
        }

    def go(self) -> None:
        """Execute the run and save its history. Raises ClusterError or OSError."""
        try:
            self._handle_signals()
            self._start()
            self.loaded = True
            has_recovered = self._inject_faults()
            self._clients.stop()
            if has_recovered:
                self._final_reads()
        except KeyboardInterrupt:
            self._kill_on_signal()
            self.interrupted = True
            self._live.line("interrupted; stopping all processes")
        finally:
            self._stop()

    def _handle_signals(self) -> None:
        """Make Ctrl-C and SIGTERM interrupt the run reliably.

        Python discards an exception raised inside a fork hook, and a run forks often. So the signal
        is also recorded and raised again at the next poll.
        """

        def interrupt(number: int, frame: FrameType | None) -> None:
            self.interrupted = True
            raise KeyboardInterrupt

        for number in SIGNALS:
            signal.signal(number, interrupt)

    def _raise_if_interrupted(self) -> None:
        if self.interrupted:
            raise KeyboardInterrupt

    def _start(self) -> None:
        nodes = ", ".join(f"{node} at {where}" for node, where in self._cluster.addresses.items())
        self._live.line(f"starting {nodes}" if self._own else nodes)
        for kind in self._settings.kinds.values():
            kind.prepare(self._context)
        if self._own:
            self._own.start_all()
        try:
            self._context.wait(self._cluster.ready, "not all nodes were ready", START_TIMEOUT)
            if self._own and self._settings.secure:
                self._own.require_credentials()
            self._start_clients()
            since = time.monotonic_ns()
            self._context.wait(
                lambda: self._clients.write_accepted(since) is not None,
                "no write was accepted",
                START_TIMEOUT,
            )
        except NotReached as problem:
            raise ClusterError(f"the cluster did not come up: {problem}") from problem

    def _start_clients(self) -> None:
        settings, cluster = self._settings, self._cluster

        def plan(workloads: tuple[str, ...], pause: float) -> Plan:
            ports: dict[str, int | str] = {**cluster.addresses}
            return Plan(
                settings.seed, ports, workloads, pause, settings.name_prefix, cluster.connect
            )

        pause = settings.clients * len(settings.workloads) / settings.rate
        for number in range(1, settings.clients + 1):
            self._clients.start(f"c{number}", plan(settings.workloads, pause))
        self._clients.start(Probe.name, plan((Probe.name,), PROBE_PAUSE))

    # Faults.

    def _inject_faults(self) -> bool:
        """Run the schedule; return False if it ended because the cluster did not recover."""
        self._round_began = time.monotonic()
        for steps in _groups(iter(self._settings.steps)):
            if self._time_is_up():
                break
            self._begun += steps
            if not self._rounds.execute(self.recovered + 1, steps):
                return False
            self.recovered += len(steps)
        return True

    def _time_is_up(self) -> bool:
        settings, done = self._settings, self.recovered
        now = time.monotonic()
        self._longest = max(self._longest, now - self._round_began)
        self._round_began = now
        spent = now - self._began
        if (
            settings.seconds is not None
            and spent + self._longest + SHUTDOWN_SECONDS > settings.seconds
        ):
            return True
        over = settings.minutes is not None and spent >= settings.minutes * 60
        return over and done >= settings.min_steps

    def _show(self) -> None:
        counts = self._clients.counts
        self._live.status(
            faults=self.recovered,
            now=self._rounds.last,
            **{name.replace("-", "_"): counts[name] for name in history.OUTCOMES},
        )

    # Final reads and shutdown.

    def _final_reads(self) -> None:
        try:
            self._wait_until_idle()
        except NotReached as problem:
            if self._own:
                self._rounds.note_no_recovery(self.recovered, problem)
            else:
                self._live.line(f"{problem}: other clients are writing; skipping the final reads")
            return
        cluster = self._cluster
        agent = Agent(FINAL, cluster.addresses, self._writer, Random(0), connect=cluster.connect)
        agent.name_prefix = self._settings.name_prefix
        for _ in range(3):
            if drive(read_everything(agent)):
                break
        agent.close()

    def _wait_until_idle(self) -> None:
        """Wait until all nodes are ready and stay at the same revision. Raises NotReached.

        Leases expire meanwhile, and each expiry adds a log entry.
        """
        resting, since = None, 0.0

        def is_idle() -> bool:
            nonlocal resting, since
            statuses = map(self._cluster.status, self._cluster.ids)
            revisions = {status["revision"] if status.get("ready") else None for status in statuses}
            revision = revisions.pop() if len(revisions) == 1 else None
            if revision is None or revision != resting:
                resting, since = revision, time.monotonic()
            return time.monotonic() - since >= QUIET

        self._context.wait(is_idle, "the nodes did not become idle", IDLE_TIMEOUT)

    def _stop(self) -> None:
        self._kill_on_signal()
        self._live.close()
        timeout = INTERRUPT_TIMEOUT if self.interrupted else STOP_TIMEOUT
        with contextlib.ExitStack() as steps:  # runs every callback even if some fail
            steps.callback(self._save)
            steps.enter_context(self._context.cleanup)
            if self._own:
                steps.callback(self._own.stop_all, timeout)
            steps.callback(self._clients.stop, timeout)
            steps.callback(self._rounds.abort)
        # Everything has stopped, so the rest may be interrupted normally.
        for number in SIGNALS:
            signal.signal(number, signal.default_int_handler)

    def _save(self) -> None:
        self._writer.close()
        self._clients.trim_partial_lines()
        files = [self._writer.file, *(file for file in self._clients.files if file.exists())]
        lines: list[Line] = []
        for file in files:
            lines += history.read_lines(file) if file.stat().st_size else []
        if not self._own:
            lines = list(filter_own_objects(lines, self._settings.name_prefix))
        history.save(self._settings.history, lines, self._header)
        schedule.write(self._settings.folder / SCHEDULE, self._begun)

    def _kill_on_signal(self) -> None:
        """Make further signals speed up the shutdown instead of interrupting it."""

        def kill_all(number: int, frame: FrameType | None) -> None:
            if self._own:
                self._own.send(signal.SIGKILL, *self._own.ids)
            self._clients.kill_now()

        for number in SIGNALS:
            signal.signal(number, kill_all)


def _groups(steps: Iterator[Step]) -> Iterator[list[Step]]:
    """Group each step with the one that overlaps it, reading one step ahead."""
    group: list[Step] = []
    for step in steps:
        if group and not step.overlaps:
            yield group
            group = []
        group.append(step)
    if group:
        yield group
