"""The participants that stand for the hooks of a `Saga`.

A hook is a participant whose name has a mark, so it has the usual backoff and failures. It always
votes commit, and acknowledges its own decision only after its function has run. `on_abort` is the
first participant, because the cluster itself acknowledges an abort for the participants that a run
has not reached.

`GATE` is the hidden last step of a run that has a row in its application's database. Only a worker
that names it may claim such a run: any other would undo the run while its row accepts signals.

The state machine uses these rules from feature level 9 on, so a change needs a new level.
"""

from typing import Final

ON_COMMIT: Final = "(on_commit) "
ON_ABORT: Final = "(on_abort) "
GATE: Final = "(commit)"
RECORD: Final = f"{ON_COMMIT}(record)"
"""The hook of a run that has a row and no other `on_commit`. Its turn records the commit there."""
_MARKS: Final = {"commit": ON_COMMIT, "abort": ON_ABORT}


def is_hook(name: str) -> bool:
    """Return whether a participant stands for a hook."""
    return name.startswith((ON_COMMIT, ON_ABORT))


def is_hook_of(name: str, decision: str | None) -> bool:
    """Return whether a participant stands for a hook that follows this decision."""
    return decision is not None and name.startswith(_MARKS[decision])


def calls_function(name: str, decision: str | None) -> bool:
    """Return whether a participant's turn needs the program's step, undo or hook."""
    return is_hook_of(name, decision) if is_hook(name) else decision != "commit"
