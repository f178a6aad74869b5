"""A run of `chaos`: start nodes and copies, inject faults, stop the copies, and run the check."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import os
import random
import shlex
import signal
import sys
import tempfile
import time
from collections.abc import Coroutine, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raftcoord.local.chaos.copies import Copy
from raftcoord.local.chaos.faults import Nemesis
from raftcoord.local.chaos.leases import has_issued_tokens
from raftcoord.local.chaos.observer import until
from raftcoord.local.chaos.process_tree import NOT_EXECUTABLE, NOT_FOUND, ProcessTree
from raftcoord.local.chaos.schedule import FREEZE_HOLDER, KINDS
from raftcoord.local.commands.demo import INTERRUPTED
from raftcoord.local.commands.up import node_program
from raftcoord.local.data.folder import DataFolder, held
from raftcoord.local.data.layout import ClusterLayout, check_ports, free_port
from raftcoord.local.data.state import State
from raftcoord.local.errors import ClusterError
from raftcoord.local.processes import node_environment
from raftcoord.local.supervision.handlers import UNTIL_READY
from raftcoord.local.supervision.supervisor import Supervisor

PASSED, FAILED, NOT_TESTED = 0, 1, 2
START_ATTEMPTS = 3
TERM_GRACE = 5.0
"""Seconds between SIGTERM and SIGKILL when the copies are stopped."""
ENOUGH_BY_CHANCE = 30
"""Overtaken holders that count as a test of fencing although none is known to have been at work.

With sections of 2 ms and no fencing, about one in eight loses an update.
"""


@dataclass(frozen=True)
class ChaosOptions:
    """Options of `chaos`, as `raftcoord.local.interface` describes them."""

    program: Sequence[str]
    copies: int
    seconds: float
    check: str | None
    check_timeout: float
    seed: int | None
    faults: Sequence[str] | None
    port: int | None
    callbacks: bool
    first_token: int | None


def chaos(options: ChaosOptions) -> int:
    """Test a program on a temporary cluster, and return the exit status."""
    # The program's storage remembers the tokens of earlier runs. No cluster issues a token per
    # microsecond, so the clock is ahead of them.
    first_token = options.first_token or time.time_ns() // 1000
    try:
        with (
            tempfile.TemporaryDirectory(prefix="raftcoord-chaos-") as name,
            held(ClusterLayout(Path(name))) as folder,
        ):
            port = options.port or free_port(3)
            check_ports(folder.places.nodes(3, port), "choose others with --port, or omit it")
            folder.places.settings.write_text(f"cluster.first_token = {first_token}\n")
            folder.prepare(State.fresh(3, port), callbacks=options.callbacks)
            return asyncio.run(ChaosRun(folder, options, first_token).run())
    except (ClusterError, OSError) as error:
        with contextlib.suppress(OSError):
            print(f"raftcoord: nothing was tested: {error}", file=sys.stderr)
        return NOT_TESTED


class ChaosRun:
    """One run. Its steps raise ClusterError if there can be no verdict."""

    def __init__(self, folder: DataFolder, options: ChaosOptions, first_token: int) -> None:
        self._options = options
        self._first_token = first_token
        self._seed = random.randrange(1_000_000) if options.seed is None else options.seed
        self._kinds = options.faults or KINDS
        self._node_events: list[str] = []
        self._supervisor = Supervisor(
            folder, program=node_program(), restart=False, say=self._node_events.append
        )
        self._urls = ",".join(node.url for node in folder.nodes())
        # The user's RAFTCOORD_ variables hold the credentials of another cluster.
        self._environment = node_environment() | {"RAFTCOORD_NODES": self._urls}
        if options.callbacks:
            self._environment["CALLBACK_SECRET"] = folder.places.callback_secret.read_text().strip()
        self._status = INTERRUPTED

    async def run(self) -> int:
        """Run the test until it ends or a signal stops the supervisor. Return the exit status."""
        nodes = asyncio.create_task(self._supervisor.run())
        try:
            await _race(self._test(), self._supervisor.stop_requested.wait())
        finally:
            self._supervisor.stop_requested.set()
            self._supervisor.stop()  # kills the nodes, whose data is discarded
            await nodes
        return self._status

    async def _test(self) -> None:
        options, nodes = self._options, self._supervisor.members
        await until(lambda: all(node.phase != "starting" for node in nodes), UNTIL_READY)
        if any(node.phase != "ready" for node in nodes):
            raise ClusterError("; ".join(["the nodes did not start", *self._node_events]))
        self._say(f"started three nodes: {self._urls}")
        with contextlib.ExitStack() as stack:
            copies = []
            for number in range(1, options.copies + 1):
                copies.append(Copy(number, options.program, self._environment, self._say))
                stack.callback(copies[-1].close)
            program = shlex.join(options.program)
            self._say(f"started {len(copies)} x `{program}`, with --seed {self._seed}")
            nemesis = Nemesis(self._supervisor, copies, self._say)
            await _race(
                nemesis.run(self._kinds, self._seed, options.seconds),
                until(lambda: _cannot_start(copies, START_ATTEMPTS), math.inf),
                *(copy.keep_running() for copy in copies),
            )
            if _cannot_start(copies, 1):
                raise ClusterError(f"every copy of `{program}` failed at its start")
            for copy in copies:
                copy.tree.signal(signal.SIGTERM)
            await until(lambda: all(copy.tree.exit_code is not None for copy in copies), TERM_GRACE)
        self._say(f"stopped the copies; exits of their own: {sum(copy.exits for copy in copies)}")
        self._summarize(nemesis)
        holders = nemesis.holders
        gap = gap_in_fencing_test(self._kinds, holders.overtaken, holders.overtaken_at_work)
        if gap:
            self._say(gap)
        # Ask before the check, which may take locks too.
        took_locks = functools.partial(has_issued_tokens, first_token=self._first_token)
        is_void = gap and FREEZE_HOLDER in self._kinds and await nemesis.observer.ask(took_locks)
        status = await self._check()
        if status == PASSED and is_void:
            raise ClusterError(f"the program took locks, but {gap}")
        self._status = status

    def _summarize(self, nemesis: Nemesis) -> None:
        counts = ", ".join(f"{nemesis.injected[kind]} {kind}" for kind in self._kinds)
        self._say(f"faults: {counts}")
        outage, holders = nemesis.longest_outage, nemesis.holders
        self._say(f"longest outage: {outage:.1f} s" if outage else "longest outage: none")
        if holders.overtaken:
            unsure = holders.overtaken - holders.overtaken_at_work
            note = f" ({unsure} possibly before their work began)" if unsure else ""
            self._say(f"holders overtaken while frozen: {holders.overtaken}{note}")
        for line in holders.families.summary():
            self._say(line)

    async def _check(self) -> int:
        command, timeout = self._options.check, self._options.check_timeout
        if not command:
            raise ClusterError("there is no check; give a command with --check")
        check = ProcessTree(["/bin/sh", "-c", command], self._environment)
        try:
            await until(lambda: check.exit_code is not None, timeout)
            code = check.exit_code
        finally:
            check.kill()
        if code in (NOT_EXECUTABLE, NOT_FOUND):
            raise ClusterError(f"the check `{command}` cannot be run (exit status {code})")
        if code == 0:
            self._say("the check passed")
            return PASSED
        why = f"it exceeded --check-timeout {timeout:g}" if code is None else f"exit status {code}"
        self._say(f"the check failed ({why}); --seed {self._seed} repeats the schedule")
        return FAILED

    def _say(self, text: str) -> None:
        stamp = f"{time.monotonic() - self._supervisor.began:6.1f} s  "
        try:
            print(stamp + text.replace("\n", "\n" + " " * len(stamp)), flush=True)
        except OSError:
            # A reader that leaves, as `head` does, must not change the verdict.
            with open(os.devnull, "wb") as null:
                os.dup2(null.fileno(), sys.stdout.fileno())


def gap_in_fencing_test(kinds: Sequence[str], overtaken: int, at_work: int) -> str | None:
    """Return why a run has not tested fencing, with a remedy; None if it has."""
    if at_work or overtaken >= ENOUGH_BY_CHANCE:
        return None
    cause = "no holder was ever overtaken"
    advice = "processes must compete for a lease, with a ttl well below --seconds"
    if FREEZE_HOLDER not in kinds:
        advice = f"add {FREEZE_HOLDER} to --faults"
    elif overtaken:
        cause = "the sections were too short to freeze a holder at its work"
        advice = "for this test, sleep 0.2 s between the read and the write"
    return f"{cause}, so fencing was not tested; {advice}"


def _cannot_start(copies: list[Copy], attempts: int) -> bool:
    return all(copy.exits >= attempts and not copy.has_started for copy in copies)


async def _race(*coroutines: Coroutine[Any, Any, object]) -> None:
    """Run coroutines until one returns or raises. Cancel the others, and wait for their cleanup."""
    tasks = [asyncio.create_task(coroutine) for coroutine in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    for task in done:
        task.result()
