"""The participants that stand for the hooks of a `Saga`, and whose turn it is after a decision.

A hook is a participant whose name has a mark, so it has the usual backoff and failures. It always
votes commit, and acknowledges its own decision only after its function has run. `on_abort` is the
first participant, because the cluster itself acknowledges an abort for the participants that a run
has not reached.

The state machine uses these rules from feature level 9 on, so a change needs a new level.
"""

from collections.abc import Sequence
from itertools import takewhile
from typing import Final

ON_COMMIT: Final = "(on_commit) "
ON_ABORT: Final = "(on_abort) "
_MARKS: Final = {"commit": ON_COMMIT, "abort": ON_ABORT}
UNKNOWN_STEP_DELAY: Final = 15.0
"""Seconds for which a step must be due and unlocked before a process that lacks it fails it."""


def is_hook(name: str) -> bool:
    """Return whether a participant stands for a hook."""
    return name.startswith((ON_COMMIT, ON_ABORT))


def is_hook_of(name: str, decision: str | None) -> bool:
    """Return whether a participant stands for a hook that follows this decision."""
    return decision is not None and name.startswith(_MARKS[decision])


def calls_function(name: str, decision: str | None) -> bool:
    """Return whether a participant's turn needs the program's step, undo or hook."""
    return is_hook_of(name, decision) if is_hook(name) else decision != "commit"


def voted_together(missing: Sequence[str]) -> list[str]:
    """Return the first participant without a vote, and the hooks that directly follow it."""
    return [missing[0], *takewhile(is_hook, missing[1:])]


def next_to_apply(pending: Sequence[str], decision: str, *, in_order: bool) -> list[str]:
    """Return the participants whose turn it is to apply a decision, in that order.

    Args:
        pending: those that have not acknowledged it, in the order of the run's participants.
        in_order: whether a failing undo delays those of the earlier steps.
    """
    hooks = [name for name in pending if is_hook_of(name, decision)]
    others = [name for name in reversed(pending) if name not in hooks]
    return (others[:1] if in_order else others) or hooks
