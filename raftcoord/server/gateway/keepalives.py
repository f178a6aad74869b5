"""Keepalives of many sessions, merged into one command.

The merged command has no caller, so the request's handler must authorize its own keepalive.
"""

import asyncio

from raftcoord.commands import KeepAlive, KeptAlive
from raftcoord.errors import RaftcoordError
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult, OnDone
from raftcoord.server.gateway.pending_commands import PendingCommands

DELAY = 0.05
"""Maximum seconds for which keepalives are collected."""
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
        self._collected: list[tuple[int, OnDone]] = []
        self._timer: asyncio.TimerHandle | None = None

    def add(self, session: int, on_done: OnDone) -> None:
        """Collect a keepalive. `on_done` gets the outcome that it would have by itself."""
        self._collected.append((session, on_done))
        if len(self._collected) >= MAX_MERGED:
            self.send()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(DELAY, self.send)

    def join_batch(self) -> None:
        """Add the collected keepalives to the batch that is about to be sent."""
        self.send(alone=False)

    def send(self, *, alone: bool = True) -> None:
        """Send the collected keepalives, if there are any."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        collected, self._collected = self._collected, []
        if not collected:
            return

        def on_merged(outcome: CommandOutcome) -> None:
            reply = outcome.reply if isinstance(outcome, CommandResult) else outcome
            if isinstance(reply, RaftcoordError):
                for _, on_done in collected:
                    on_done(reply)
                return
            assert isinstance(reply, KeptAlive)
            left = dict(zip(reply.ids, reply.expires_in, strict=True))
            for session, on_done in collected:
                on_done(CommandResult(KeptAlive((left[session],)), outcome.revision))

        command = KeepAlive(tuple([session for session, _ in collected]))
        try:
            submission = self._submissions.prepare(command, on_merged, self._timeout, alone=alone)
        except RaftcoordError as error:
            on_merged(error)
        else:
            self._submissions.send(submission)
