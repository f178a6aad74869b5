"""Keepalives of many sessions, merged into one command.

A keepalive on an idle node is sent at once. It is collected if another one is pending, or if the
last command has just merged several. Without the second condition, a node with many sessions would
write an entry as often as one commits, hundreds of times a second.

The merged command has no caller, so the request's handler must authorize its own keepalive.
"""

import asyncio

from raftcoord.commands import KeepAlive, KeptAlive
from raftcoord.errors import RaftcoordError
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult, OnDone
from raftcoord.server.gateway.pending_commands import PendingCommands

DELAY = 0.075
"""Maximum seconds for which keepalives are collected. An entry costs the leader as much as ten of
them. From 0.1 s on, idle Python clients would send a ping before their response arrives."""
MAX_MERGED = 1_024
"""Maximum number of keepalives in one command."""


class Keepalives:
    """The keepalives that wait for the next batch, or for `DELAY`.

    Args:
        timeout: seconds that the merged command waits for its outcome.
    """

    def __init__(self, submissions: PendingCommands, timeout: float) -> None:
        self._timeout = timeout
        self._submissions = submissions
        self._loop = asyncio.get_running_loop()
        self._collected: list[tuple[int, OnDone]] = []
        self._in_flight = 0  # commands without an outcome
        self._busy_until = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def add(self, session: int, on_done: OnDone) -> None:
        """Send or collect a keepalive. `on_done` gets the outcome that it would have by itself."""
        self._collected.append((session, on_done))
        is_busy = self._timer or self._in_flight or self._loop.time() < self._busy_until
        if not is_busy or len(self._collected) >= MAX_MERGED:
            self.send()
        elif self._timer is None:
            self._timer = self._loop.call_later(DELAY, self.send)

    def send(self) -> None:
        """Add the collected keepalives to the next batch, if there are any."""
        if not self._collected:
            return
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        sessions, callbacks = zip(*self._collected, strict=True)
        self._collected = []
        self._in_flight += 1
        if len(sessions) > 1:
            self._busy_until = self._loop.time() + DELAY

        def on_merged(outcome: CommandOutcome) -> None:
            self._in_flight -= 1
            reply = outcome.reply if isinstance(outcome, CommandResult) else outcome
            if isinstance(reply, RaftcoordError):
                for on_done in callbacks:
                    on_done(reply)
                return
            assert isinstance(reply, KeptAlive)
            for on_done, left in zip(callbacks, reply.expires_in, strict=True):
                on_done(CommandResult(KeptAlive((left,)), outcome.revision))

        try:
            submission = self._submissions.prepare(KeepAlive(sessions), on_merged, self._timeout)
        except RaftcoordError as error:
            on_merged(error)
        else:
            self._submissions.send(submission)
