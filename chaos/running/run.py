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
from chaos.nemesis.fault import CannotInject, Fault, FaultContext, NotReached
from chaos.nemesis.members import Members
from chaos.nemesis.network.links import LinksFailed
from chaos.nemesis.schedule import Step
from chaos.report.live import Live
from chaos.running.client_process import Plan
from chaos.running.clients import ClientDied, Clients
from chaos.running.external_cluster import ExternalCluster, filter_own_objects
from chaos.running.local_cluster import LocalCluster
from chaos.running.monitor import Monitor
from chaos.running.rounds import Rounds
from chaos.running.settings import CannotRun, RunResult, Settings
from chaos.workloads.driver.agent import Agent, drive
from chaos.workloads.driver.final_reads import read_everything
from chaos.workloads.locks import Native
from chaos.workloads.members import Deployments

START_TIMEOUT = 60.0
"""Seconds for a new cluster to come up."""
IDLE_TIMEOUT = 45.0
"""Seconds for the cluster to become idle; longer than the workloads' longest lease."""
INTERRUPT_TIMEOUT = 1.0
"""Seconds for the clients, and then the nodes, to exit after an interrupt. A client may wait ten
times as long for an unresponsive node; its request then has an unknown outcome.
"""
SHUTDOWN_SECONDS = 8.0
"""Typical seconds for the final reads, shutdown and checking."""
PROBE_PAUSE = 0.02
LIBRARY_WORKLOADS = frozenset((Native.name, Deployments.name))
SIGNALS = (signal.SIGINT, signal.SIGTERM)


class Run:
    """One run; `live` shows its progress."""

    def __init__(
        self, settings: Settings, cluster: LocalCluster | ExternalCluster, live: Live
    ) -> None:
        self._settings = settings
        self._cluster = cluster
        self._live = live
        self._log = live.line
        self._rounds: Rounds | None = None
        self._header = Header(FORMAT, cluster.members.ids, self._parameters())
        self._clients = Clients(settings.folder)
        self._file = settings.folder / "nemesis.jsonl"
        self._writer = Writer(self._file, self._header)
        self._monitor = Monitor(self._clients, cluster.ended, settings.patience)
        self._monitor.hooks += [self._show, self._raise_if_interrupted]
        scratch = settings.folder / "faults"
        scratch.mkdir(exist_ok=True)
        self._context = FaultContext(
            scratch, cluster.members, self._clients, self._monitor, cluster.nodes, cluster.links
        )
        self._prepared: list[type[Fault]] = []
        self._began = self._round_began = time.monotonic()
        self._longest = 0.0
        self._begun: list[Step] = []
        self._interrupted = False
        self.ended = RunResult()

    def _parameters(self) -> dict[str, object]:
        settings = self._settings
        return {
            # The client library sends requests that are not in the history.
            FRESH: self._cluster.fresh and LIBRARY_WORKLOADS.isdisjoint(settings.workloads),
            "seed": settings.seed,
            "faults": list(settings.kinds),
            "clients": settings.clients,
            "workloads": list(settings.workloads),
            "rate": settings.rate,
        }

    def go(self) -> RunResult:
        """Execute the run and save its history. Raises CannotRun."""
        try:
            self._handle_signals()
            self._start()
            self.ended.loaded = True
            self._inject_faults()
            self._clients.stop()
            if not self.ended.broken:
                self._final_reads()
        except KeyboardInterrupt:
            self._kill_on_signal()
            self.ended.interrupted = True
            self._log("interrupted; stopping all processes")
        except (ClientDied, CannotInject, LinksFailed) as error:
            raise CannotRun(str(error)) from error
        finally:
            self._stop()
        return self.ended

    def _handle_signals(self) -> None:
        """Make Ctrl-C and SIGTERM interrupt the run reliably.

        Python discards an exception raised inside a fork hook, and a run forks often. So the signal
        is also recorded and raised again at the next poll.
        """

        def interrupt(number: int, frame: FrameType | None) -> None:
            self._interrupted = True
            raise KeyboardInterrupt

        for number in SIGNALS:
            signal.signal(number, interrupt)

    def _raise_if_interrupted(self) -> None:
        if self._interrupted:
            raise KeyboardInterrupt

    def _start(self) -> None:
        self._log(f"starting {self._cluster.shown}" if self._cluster.fresh else self._cluster.shown)
        for kind in self._settings.kinds.values():
            self._prepared.append(kind)
            kind.prepare(self._context)
        self._cluster.start()
        try:
            self._monitor.wait(
                self._cluster.members.ready, "not all nodes were ready", START_TIMEOUT
            )
            self._cluster.require_credentials()
            self._start_clients()
            since = time.monotonic_ns()
            self._monitor.wait(
                lambda: self._clients.write_accepted(since) is not None,
                "no write was accepted",
                START_TIMEOUT,
            )
        except NotReached as problem:
            raise CannotRun(f"the cluster did not come up: {problem}") from problem

    def _start_clients(self) -> None:
        settings = self._settings
        pause = settings.clients * len(settings.workloads) / settings.rate
        for number in range(1, settings.clients + 1):
            self._clients.start(self._plan(f"c{number}", settings.workloads, pause))
        self._clients.start(self._plan("probe", ("probe",), PROBE_PAUSE), spared=True)

    def _plan(self, name: str, workloads: tuple[str, ...], pause: float) -> Plan:
        file = self._settings.folder / f"{name}.jsonl"
        ports = self._cluster.ports
        settings = self._settings
        connect = self._cluster.connect
        return Plan(
            name, settings.seed, ports, workloads, pause, str(file), settings.name_prefix, connect
        )

    # Faults.

    def _inject_faults(self) -> None:
        rounds = self._rounds = Rounds(
            self._context,
            self._monitor,
            self._clients,
            self._settings.kinds,
            self._writer.write,
            self._log,
        )
        self._round_began = time.monotonic()
        done = self.ended.steps
        for steps in _groups(iter(self._settings.steps)):
            if self._time_is_up():
                return
            self._begun += steps
            if not rounds.execute(len(done) + 1, steps):
                self.ended.broken = True
                return
            done += steps

    def _time_is_up(self) -> bool:
        settings, done = self._settings, len(self.ended.steps)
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
            faults=len(self.ended.steps),
            now=self._rounds.last if self._rounds is not None else "",
            **{name.replace("-", "_"): counts[name] for name in history.OUTCOMES},
        )

    # Final reads and shutdown.

    def _final_reads(self) -> None:
        members = self._cluster.members
        if not wait_until_idle(members, IDLE_TIMEOUT):
            detail = "the nodes did not become idle after the workload"
            if not self._cluster.fresh:
                self._log(f"{detail}: other clients are writing; skipping the final reads")
                return
            number = len(self.ended.steps)
            self._writer.write(
                history.Fault(time.monotonic_ns(), "no-recovery", number, detail=detail)
            )
            self._log(f"no recovery: {detail}")
            self.ended.broken = True
            return
        agent = Agent(
            FINAL, self._cluster.ports, self._writer, Random(0), connect=self._cluster.connect
        )
        agent.name_prefix = self._settings.name_prefix
        for _ in range(3):
            if drive(read_everything(agent)):
                break
        agent.close()

    def _stop(self) -> None:
        self._kill_on_signal()
        self._live.close()
        timeout = {"timeout": INTERRUPT_TIMEOUT} if self.ended.interrupted else {}
        with contextlib.ExitStack() as steps:  # runs every callback even if some fail
            steps.callback(self._save)
            for kind in self._prepared:
                steps.callback(kind.clear, self._context)
            steps.callback(self._cluster.stop, **timeout)
            steps.callback(self._clients.stop, **timeout)
            if self._rounds is not None:
                steps.callback(self._rounds.abort)
        # Everything has stopped, so the rest may be interrupted normally.
        for number in SIGNALS:
            signal.signal(number, signal.default_int_handler)

    def _save(self) -> None:
        self._writer.close()
        self._clients.trim_partial_lines()
        files = [self._file, *(file for file in self._clients.files if file.exists())]
        lines: list[Line] = []
        for file in files:
            lines += history.read_lines(file) if file.stat().st_size else []
        if not self._cluster.fresh:
            lines = list(filter_own_objects(lines, self._settings.name_prefix))
        history.save(self._settings.history, lines, self._header)
        schedule.write(self._settings.folder / "schedule.jsonl", self._begun)

    def _kill_on_signal(self) -> None:
        """Make further signals speed up the shutdown instead of interrupting it."""

        def kill_all(number: int, frame: FrameType | None) -> None:
            self._cluster.kill_now()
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


QUIET = 0.5
"""Seconds without a new revision after which the cluster counts as idle."""


def wait_until_idle(nodes: Members, seconds: float) -> bool:
    """Wait until all nodes are ready and stay at the same revision.

    Leases expire meanwhile, and each expiry adds a log entry.
    """
    until = time.monotonic() + seconds
    resting: int | None = None
    since = 0.0
    while time.monotonic() < until:
        status = [nodes.status(node) for node in nodes.ids]
        revisions = {each.revision for each in status if each is not None and each.ready}
        ready = all(each is not None and each.ready for each in status)
        if not ready or len(revisions) != 1 or revisions != {resting}:
            resting = revisions.pop() if ready and len(revisions) == 1 else None
            since = time.monotonic()
        elif time.monotonic() - since >= QUIET:
            return True
        time.sleep(0.05)
    return False
