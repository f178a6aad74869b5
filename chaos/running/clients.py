"""Starts the client processes of a run and follows their histories."""

from __future__ import annotations

import contextlib
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import msgspec

from chaos.checkers.common.responses import is_write
from chaos.history import FOREVER, Invoke, Line, Outcome, Result
from chaos.running.client_process import Plan
from cluster.environment import ROOT
from cluster.processes import signalled_with_parent
from cluster.supervision.member import last_line

STOP_TIMEOUT = 20.0
"""Seconds for agents to finish their current step; longer than any of their waits."""


class ClientDied(Exception):
    """Raised when a client process exits unexpectedly; includes its last log line."""


class Clients:
    """The client processes of a run.

    Args:
        folder: location of their histories and logs.

    Attributes:
        files: history files, including those of killed clients.
        counts: number of operations by outcome.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._plans: dict[str, Plan] = {}
        self._spared: set[str] = set()
        self._tails: dict[str, _Tail] = {}
        self.files: list[Path] = []
        self._begun: dict[str, Invoke] = {}
        self._writes: list[tuple[int, int]] = []
        self.counts: Counter[Outcome] = Counter()

    @property
    def working(self) -> tuple[str, ...]:
        """The clients that faults may hit."""
        return tuple(client for client in self._processes if client not in self._spared)

    def start(self, plan: Plan, *, spared: bool = False) -> None:
        """Start a client process. Raises OSError.

        Args:
            spared: exempt it from faults.
        """
        log = self._folder / f"{plan.client}.log"
        with log.open("ab") as out:
            process = subprocess.Popen(
                [sys.executable, "-m", "chaos.running.client_process"],
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=out,
                stderr=out,
                # Ctrl-C must reach only the runner, which then closes the clients' stdin.
                start_new_session=True,
                # If the runner is killed, a paused client must resume to notice that its stdin is
                # closed.
                preexec_fn=signalled_with_parent(signal.SIGCONT),  # noqa: PLW1509
            )
        self._processes[plan.client] = process
        self._plans[plan.client] = plan
        if spared:
            self._spared.add(plan.client)
        self._tails[plan.client] = _Tail(Path(plan.history))
        self.files.append(Path(plan.history))
        assert process.stdin is not None
        process.stdin.write(msgspec.json.encode(plan) + b"\n")
        process.stdin.flush()

    def kill(self, client: str) -> None:
        """Kill a client and start a replacement with a new name. Raises OSError."""
        process = self._processes.pop(client)
        process.kill()
        process.wait()
        assert process.stdin is not None
        process.stdin.close()
        self._read(client)
        del self._tails[client]
        plan = self._plans[client]
        named = {f"c{number}" for number in range(1, len(self._plans) + 2)} - set(self._plans)
        name = min(named, key=lambda text: int(text[1:]))
        file = Path(plan.history).with_name(f"{name}.jsonl")
        self.start(msgspec.structs.replace(plan, client=name, history=str(file)))

    def pause(self, client: str) -> None:
        """Send SIGSTOP."""
        self._processes[client].send_signal(signal.SIGSTOP)

    def resume(self, client: str) -> None:
        """Send SIGCONT if the client is still running."""
        process = self._processes.get(client)
        if process is not None and process.poll() is None:
            process.send_signal(signal.SIGCONT)

    def follow(self) -> None:
        """Read new history lines. Raises ClientDied."""
        for client in self._tails:
            self._read(client)
        for client, process in self._processes.items():
            code = process.poll()
            if code is not None:
                message = last_line(self._folder / f"{client}.log")
                raise ClientDied(f"client process {client} ended with {code}: {message}")

    def write_accepted(self, since: int) -> float | None:
        """Return the seconds from `since` (monotonic ns) until a later write succeeded, or None."""
        end = min((end for begin, end in self._writes if begin >= since), default=FOREVER)
        return None if end == FOREVER else (end - since) / 1e9

    def forget_writes(self) -> None:
        """Discard the writes seen so far."""
        self._writes.clear()

    def stop(self, timeout: float = STOP_TIMEOUT) -> None:
        """Let the clients finish and kill those still running after `timeout` seconds."""
        until = time.monotonic() + timeout
        for client, process in self._processes.items():
            self.resume(client)
            if process.stdin is not None:
                with contextlib.suppress(OSError):
                    process.stdin.close()
        for process in self._processes.values():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(max(0.01, until - time.monotonic()))
            if process.poll() is None:
                process.kill()
                process.wait()
        self._processes.clear()

    def kill_now(self) -> None:
        """Kill all clients without waiting; safe in a signal handler."""
        for process in self._processes.values():
            if process.returncode is None:
                process.kill()

    def trim_partial_lines(self) -> None:
        """Remove incomplete last lines left by killed clients. Call after `stop`."""
        for file in self.files:
            if file.exists():
                data = file.read_bytes()
                if not data.endswith(b"\n"):
                    file.write_bytes(data[: data.rfind(b"\n") + 1])

    def _read(self, client: str) -> None:
        for line in self._tails[client].read():
            self._take(line)

    def _take(self, line: Line) -> None:
        if isinstance(line, Invoke):
            self._begun[line.id] = line
        elif isinstance(line, Result):
            self.counts[line.outcome] += 1
            begun = self._begun.pop(line.id, None)
            if begun is not None and line.outcome == "ok" and is_write(begun.kind):
                self._writes.append((begun.at, line.at))


class _Tail:
    """A growing history file."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self._offset = 0
        self._decoder: msgspec.json.Decoder[Line] = msgspec.json.Decoder(Line)

    def read(self) -> list[Line]:
        """Return the lines completed since the last call."""
        try:
            with self.file.open("rb") as stream:
                stream.seek(self._offset)
                data = stream.read()
        except FileNotFoundError:
            return []
        whole = data[: data.rfind(b"\n") + 1]
        self._offset += len(whole)
        return [self._decoder.decode(line) for line in whole.splitlines()]
