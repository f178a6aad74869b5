"""An interactive bash on a terminal of its own, as a user of `lock run` has it."""

from __future__ import annotations

import os
import pty
import select
import signal
import time
from contextlib import suppress
from pathlib import Path

from raftcoord.local import processes
from tests.client.harness import WAIT_TIMEOUT

CTRL_C, CTRL_D, CTRL_Z, CTRL_BACKSLASH = "\x03", "\x04", "\x1a", "\x1c"


class Shell:
    """A shell that starts in `folder`, with additional environment variables."""

    def __init__(self, folder: Path, **variables: str) -> None:
        environment = {**os.environ, "PS1": "$ ", "HISTFILE": os.devnull, **variables}
        pid, self._terminal = pty.fork()
        if pid == 0:
            # Python ignores SIGPIPE, and `nohup pytest &` ignores the others.
            for number in (signal.SIGPIPE, signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
                signal.signal(number, signal.SIG_DFL)
            os.chdir(folder)
            os.execve("/bin/bash", ["bash", "--norc", "--noprofile", "-i"], environment)
        self.pid, self.text = pid, ""

    def type(self, text: str) -> None:
        os.write(self._terminal, text.encode())

    def shows(self, text: str) -> str:
        """Wait for a text, and return the output before it."""
        end = time.monotonic() + WAIT_TIMEOUT
        while text not in self.text:
            readable, _, _ = select.select([self._terminal], [], [], max(end - time.monotonic(), 0))
            assert readable, self.text
            self.text += os.read(self._terminal, 4_096).decode(errors="replace")
        before, _, self.text = self.text.partition(text)
        return before

    def has_running_process(self) -> bool:
        """Return whether a process of the shell's session runs, or waits for a processor."""
        for pid in processes.parents():
            with suppress(OSError):  # the process has ended
                state, _, _, session, *_ = processes._stat(pid)
                if state == "R" and int(session) == self.pid:
                    return True
        return False

    def close(self) -> None:
        os.kill(self.pid, signal.SIGHUP)
        os.close(self._terminal)
        os.waitpid(self.pid, 0)
