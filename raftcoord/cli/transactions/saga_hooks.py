"""What `raftcoord tx` says about the hooks of a `Saga`'s run, whose votes mean nothing."""

import re
from collections.abc import Mapping
from typing import Any, Final

from raftcoord.cli.transactions.saga_pauses import undone_once
from raftcoord.shared.saga_hooks import GATE, is_hook, is_hook_of

Record = Mapping[str, Any]
_REFUSAL: Final = re.compile(r"[\w.]*\bStepRefused\b")
"""Start of the failure with which a worker of 0.8.0 ends a hook that has refused."""


def current_step(record: Record) -> str | None:
    """Return the field `step`, but skip the participants that `whose_turn` omits."""
    step: str | None = record.get("step")
    if step is not None and record.get("undoing"):
        return whose_turn(record)[-1]
    if step is None or record["decision"] or not is_hook(step):
        return step
    missing = (name for name, part in record["participants"].items() if not part["vote"])
    return next((name for name in missing if not is_hook(name)), None)


def whose_turn(record: Record) -> list[str]:
    """Return the participants that must still vote or acknowledge, without hooks that wait.

    A second undo delays no other function, and `GATE` has no undo. So they count only if nothing
    else is left, or if they fail.
    """
    parts, decision = record["participants"].items(), record["decision"]
    if decision is None:
        return [name for name, part in parts if not part["vote"] and not is_hook(name)]
    pending = [name for name, part in parts if not part["acked"]]
    skipped = [GATE, *undone_once(record)]
    idle = [name for name, part in parts if name in skipped and "failure" not in part]
    pending = [name for name in pending if name not in idle] or pending
    return [name for name in pending if not is_hook_of(name, decision)] or pending


def unfinished(record: Record) -> list[str]:
    """Return the hooks that follow the run's decision, and have not ended."""
    parts = record["participants"].items()
    return [
        name for name, one in parts if is_hook_of(name, record["decision"]) and not one["acked"]
    ]


def refused(record: Record) -> list[str]:
    """Return the hooks that have ended with `StepRefused`."""
    return [
        name
        for name, part in record["participants"].items()
        if is_hook_of(name, record["decision"])
        and part["acked"]
        and any(_REFUSAL.match(each["text"] or "") for each in part.get("attempts", ())[-1:])
    ]


def describe(record: Record, name: str) -> str:
    """Return the state of a hook."""
    if record["decision"] is None:
        return "hook, waits for the decision"
    if not is_hook_of(name, record["decision"]):
        return f"hook, not called after the {record['decision']}"
    if name in unfinished(record):
        return "hook, not done"
    return "hook, refused" if name in refused(record) else "hook, done"
