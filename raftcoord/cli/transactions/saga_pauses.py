"""What `raftcoord tx` says about a run that pauses, for a signal or before a second undo.

A pause is no failure. Once it has ended, the run needs a worker like any other, and is shown so.
The console's `runs.js` has the same rules.
"""

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from raftcoord.cli.shared.durations import short_duration

Record = Mapping[str, Any]


def current_wait(record: Record) -> str | None:
    """Return the wait whose signal an open run is waiting for."""
    if record["state"] != "open":
        return None
    return next((name for name, part in record["participants"].items() if part.get("pause")), None)


def undone_once(record: Record) -> list[str]:
    """Return the steps that await their second undo, due or not."""
    parts = record["participants"] if record.get("undoing") else {}
    return [name for name, part in parts.items() if "pause" in part]


def is_settling(record: Record) -> bool:
    """Return whether only second undos are left of a run, and none of them is due."""
    if not undone_once(record):
        return False
    return all(part.get("pause") for part in record["participants"].values() if not part["acked"])


def is_paused(record: Record) -> bool:
    """Return whether a run has no work for a worker until a pause ends."""
    return current_wait(record) is not None or is_settling(record)


def describe(record: Record) -> str | None:
    """Say what a paused run waits for, and for how long."""
    if wait := current_wait(record):
        return f"waits for the signal {wait}; deadline in {short_duration(_left(record, wait))}"
    if not is_settling(record):
        return None
    seconds = min(_left(record, name) for name in undone_once(record))
    return f"undone; second undo in {short_duration(seconds)}"


def pause_end(record: Record, name: str) -> str | None:
    """Say when a participant's pause ends, also by this machine's clock and zone."""
    if "pause" not in record["participants"][name]:
        return None
    if not (seconds := _left(record, name)):
        return "reached" if record["decision"] is None else "due now"
    end = (datetime.now(UTC) + timedelta(seconds=seconds)).astimezone()
    return f"in {short_duration(seconds)}, at about {end.isoformat(timespec='seconds')}"


def _left(record: Record, name: str) -> float:
    """Return the seconds that are left of a pause. The run's own timeout also ends a wait."""
    pause: float = record["participants"][name]["pause"]
    return min(pause, float(record.get("expires_in", pause)))
