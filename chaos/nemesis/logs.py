"""A blocked log: the node's stderr is a full pipe that its collector does not read.

In a run with this fault, each node's stderr is a named pipe, which the runner copies to the node's
log at every poll. The node runs unchanged.
"""

from __future__ import annotations

import contextlib
import os
import select
from pathlib import Path

from chaos.nemesis.fault import Fault, FaultContext

FILLER = b"\0"
"""The byte that fills a pipe. It is not copied to the log."""
TRANSFER_TIMEOUT = 2.0


class Collector:
    """The reader of a node's stderr, and a hook of the run. Raises OSError.

    Args:
        pipe: path of the named pipe to create.
        log: file to append to.
    """

    def __init__(self, pipe: Path, log: Path) -> None:
        os.mkfifo(pipe)
        self._log = log
        self._reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
        # The node opens the pipe itself, so its own descriptor stays blocking.
        self._writer = os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)
        self._blocks = 0

    @classmethod
    def of(cls, context: FaultContext, node: str) -> Collector:
        """Return the collector of a node in a run that is prepared for `BlockedLog`."""
        log = context.nodes.place(node).log
        return next(hook for hook in context.hooks if isinstance(hook, cls) and hook._log == log)

    def __call__(self) -> None:
        """Copy the pipe's content to the log, unless it is blocked."""
        with contextlib.suppress(BlockingIOError):
            while not self._blocks:
                data = os.read(self._reader, 1 << 16)
                with self._log.open("ab") as log:
                    log.write(data.replace(FILLER, b""))

    def block(self) -> None:
        """Stop reading, and fill the pipe to its last byte."""
        self._blocks += 1
        for size in (select.PIPE_BUF, 1):
            with contextlib.suppress(BlockingIOError):
                while True:
                    os.write(self._writer, FILLER * size)

    def unblock(self) -> None:
        """Undo one `block`; two faults may overlap on one node."""
        self._blocks -= 1
        self()

    def close(self) -> None:
        """Copy the node's last lines, and close the pipe."""
        self._blocks = 0
        self()
        os.close(self._reader)
        os.close(self._writer)


class BlockedLog(Fault):
    """A blocked log. A healthy node logs nothing, so a change of leader makes it log a line."""

    name = "blocked-log"
    description = "the stderr of one node is a full pipe, while the leadership is transferred"
    durations = ((2.0, 4.0), (6.0, 12.0))

    @classmethod
    def prepare(cls, context: FaultContext) -> None:
        """Connect each node's stderr to a collector."""
        for node, launch in context.nodes.launch.items():
            pipe = context.folder / f"{node}.stderr"
            collector = Collector(pipe, launch.place.log)
            context.cleanup.callback(collector.close)
            context.hooks.append(collector)
            launch.before += ["sh", "-c", 'exec "$@" 2>"$0"', str(pipe)]

    def start(self) -> None:
        self._collector = Collector.of(self.context, self.choose(leader=0.5))
        self._collector.block()
        # The transfer may fail during an overlapping fault, which then causes log lines itself.
        members = self.context.members
        members.connect.fetch_json(
            "POST",
            members.addresses[self.context.leader()],
            "/v1/cluster/transfer",
            b"{}",
            headers=members.connect.headers,
            timeout=TRANSFER_TIMEOUT,
        )

    def stop(self) -> None:
        self._collector.unblock()
