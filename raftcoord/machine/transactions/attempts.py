"""History of the attempts to get each participant's vote and to deliver the decision.

The history is for operators, so a report that exceeds its limits is cut to them.
"""

from collections.abc import Sequence
from typing import Final

from raftcoord.commands import AttemptReport, TransactionBounds, Vote
from raftcoord.machine.store.tables import Record

MAX_STATUS: Final = 999


class Attempt(Record, frozen=True):
    """One attempt; see `AttemptView`.

    Args:
        time: cluster time of its end.
        failed: None if the participant responded that it is still working.
    """

    decision: Vote | None
    time: int
    status: int
    text: str
    failed: bool | None

    @property
    def is_vote(self) -> bool:
        """Whether this attempt produced the participant's vote."""
        return self.decision is None and self.failed is False


class History(Record, frozen=True):
    """Latest attempts of one participant, oldest first.

    Args:
        failed_votes: all failed attempts to vote, including those that are no longer kept.
    """

    attempts: tuple[Attempt, ...] = ()
    failed_votes: int = 0

    def extended(self, attempts: Sequence[Attempt], *, keeps_earlier: bool = True) -> "History":
        """Return a copy with more attempts.

        Failures are written in batches, so one can arrive after the success that followed it.

        Args:
            keeps_earlier: if False, only the last attempt is kept, and the one with the vote.
        """
        ordered = sorted(
            (*self.attempts, *attempts),
            key=lambda one: (one.decision is not None, one.failed is False),
        )
        dropped, kept = (
            ordered[: -TransactionBounds.KEPT_ATTEMPTS],
            ordered[-TransactionBounds.KEPT_ATTEMPTS :],
        )
        for vote in dropped:
            if vote.is_vote:  # it has the reason of a refusal, so failing undos must not evict it
                kept[0] = vote
        if not keeps_earlier:
            kept = [one for one in kept[:-1] if one.is_vote] + kept[-1:]
        failed_votes = sum(one.decision is None and one.failed is True for one in attempts)
        return History(tuple(kept), self.failed_votes + failed_votes)


def attempt_of(
    report: AttemptReport, decision: Vote | None, now: int, *, failed: bool, text: bool = True
) -> Attempt:
    """Return the attempt that a report describes.

    Args:
        now: cluster time of the command.
        text: whether to keep the report's text.
    """
    return Attempt(
        decision,
        now - min(max(report.ago, 0), now),
        report.status if 0 <= report.status <= MAX_STATUS else 0,
        report.text[: TransactionBounds.CALLBACK_ERROR] if text else "",
        None if failed and report.ongoing else failed,
    )
