"""A copy of the user's program, which is restarted when it exits."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Mapping, Sequence

from raftcoord.local.chaos.process_tree import ProcessTree
from raftcoord.local.child import LOG_TAIL
from raftcoord.local.processes import Identity
from raftcoord.local.supervision.monitor import Say

RESTART_DELAY = 0.5
STARTED_AFTER = 10.0
"""Seconds after which a copy counts as started, even if it holds nothing."""


class Copy:
    """A running copy. Only the end of its output is kept, so that a flood cannot fill the disk.

    Attributes:
        exits: how often it has exited by itself.
        has_started: whether it has ever held a lease, exited with 0, or run for STARTED_AFTER.
    """

    def __init__(
        self, number: int, command: Sequence[str], environment: Mapping[str, str], say: Say
    ) -> None:
        self.name = f"copy {number}"
        self.exits = 0
        self.has_started = False
        self._command, self._say = command, say
        self._environment = {**environment, "RAFTCOORD_COPY": str(number)}
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._reader, False)
        asyncio.get_running_loop().add_reader(self._reader, self._read)
        self._start()

    def _start(self) -> None:
        self._output = b""
        self._is_killed = False
        self._began = time.monotonic()
        self.tree = ProcessTree(self._command, self._environment, self._writer, may_daemonize=True)

    def _read(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._output = (self._output + os.read(self._reader, 1 << 20))[-LOG_TAIL:]

    async def keep_running(self) -> None:
        """Report each exit and restart the copy, until cancelled."""
        while True:
            while (code := self.tree.exit_code) is None:
                self.has_started |= time.monotonic() - self._began > STARTED_AFTER
                await asyncio.sleep(0.05)
            self._read()
            if not self._is_killed:
                self.exits += 1
                self.has_started |= code == 0
                lines = self._output.decode(errors="replace").strip().splitlines()[-5:]
                output = "".join(f"\n  | {line[:400]}" for line in lines)
                self._say(f"{self.name} exited with status {code}{output}")
            self.kill()
            await asyncio.sleep(RESTART_DELAY)
            self._start()
            self._say(f"restarted {self.name}")

    def kill(self) -> None:
        self._is_killed = True
        self.tree.kill()

    def close(self) -> None:
        self.kill()
        asyncio.get_running_loop().remove_reader(self._reader)
        os.close(self._reader)
        os.close(self._writer)


def by_pid(copies: Sequence[Copy]) -> dict[int | None, tuple[Copy, Identity]]:
    """Return the running processes of the copies, each with its copy."""
    return {process.pid: (copy, process) for copy in copies for process in copy.tree.processes()}
