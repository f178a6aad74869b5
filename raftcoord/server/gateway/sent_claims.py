"""Commands that can lock a run, and the release of that run if their caller has gone."""

from collections.abc import Callable

from raftcoord.commands import CancelAcquire, ClaimRun, RunClaimed, RunStepped, StepRun
from raftcoord.commands.access import Caller
from raftcoord.errors import OutcomeUnknown
from raftcoord.server.gateway.outcomes import CommandOutcome, CommandResult, OnDone
from raftcoord.server.gateway.pending_commands import PendingCommands


class SentClaim:
    """A `ClaimRun`, or a `StepRun` that has a next run, from its submission to its response.

    Args:
        cancel: sends a command until it has an outcome.
        command, on_done, caller, timeout, mark: as for `Gateway.send`.

    Attributes:
        seq, idle, waited: those of its `Submission`.
    """

    def __init__(
        self,
        submissions: PendingCommands,
        cancel: Callable[[CancelAcquire, Caller], None],
        command: ClaimRun | StepRun,
        on_done: OnDone,
        caller: Caller,
        timeout: float,
        mark: str,
    ) -> None:
        self._submissions = submissions
        self._cancel = cancel
        self._command = command
        self._on_done = on_done
        self._caller = caller
        self._outcome: CommandOutcome | None = None
        self._is_abandoned = False
        submission = submissions.prepare(command, self._finish, timeout, None, caller, mark)
        self.seq = submission.seq
        self.idle = submission.idle
        self.waited = submission.waited
        submissions.send(submission)

    def _finish(self, outcome: CommandOutcome) -> None:
        self._outcome = outcome
        if self._is_abandoned:
            self._release()
        elif isinstance(self._command, StepRun):
            self._submissions.run_claimed()
        self._on_done(outcome)

    def abandon(self) -> None:
        """Release the run once it is known, unless a repeated request has returned it too."""
        if not self._is_abandoned:
            self._is_abandoned = True
            self._release()

    def _release(self) -> None:
        if number := self._locked_run():
            cancel = CancelAcquire(
                name=f"{self._command.prefix}{number}",
                owner=self._command.owner,
                gateway=self._submissions.gateway,
                boot=self._submissions.boot,
                seq=self.seq,
                session=self._command.session,
            )
            self._cancel(cancel, self._caller)

    def _locked_run(self) -> int:
        """Return the run that the command has locked or may still lock, or 0."""
        if isinstance(self._outcome, CommandResult):
            reply = self._outcome.reply
            claimed = reply.next if isinstance(reply, RunStepped) else reply
            return claimed.id if isinstance(claimed, RunClaimed) else 0
        # A cancel that overtook a step would also reject its vote.
        if isinstance(self._outcome, OutcomeUnknown) and isinstance(self._command, ClaimRun):
            return self._command.id
        return 0
