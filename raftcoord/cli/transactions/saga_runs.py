"""What `raftcoord tx` says about a `Saga`'s run: its steps, and the process that has its lock."""

import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final
from urllib.parse import quote

from raftcoord.cli.shared.common import get, warn
from raftcoord.cli.shared.durations import short_duration
from raftcoord.cli.transactions import saga_pauses
from raftcoord.cli.transactions.saga_rows import has_row
from raftcoord.client import Client, LockTimeout
from raftcoord.errors import CallerError, Forbidden, LimitReached, Malformed, StateError
from raftcoord.server.runs.names import FORGETTING, lock_names
from raftcoord.shared.saga_hooks import is_hook

FORGET_WAIT = 5.0
"""Seconds that `tx forget` waits for a run's lock. A worker releases it after each failure."""
POLL: Final = 0.1
"""Seconds between the reads of a lock that the identity cannot acquire."""


def is_run(record: Mapping[str, Any]) -> bool:
    """Return whether a transaction is the run of a `Saga`."""
    return bool(lock_names(record))


def refusal(record: Mapping[str, Any]) -> str | None:
    """Name the step whose refusal has aborted a run, such as `charge refused`."""
    if record.get("reason") != "vote" or not (is_run(record) or record.get("shrunk")):
        return None
    parts = record["participants"]
    name = next((name for name, part in parts.items() if part["vote"] == "abort"), None)
    if name is None:
        return None
    # A wait that times out votes like a step that refuses without a result.
    may_be_wait = has_row(record) and "result" not in parts[name]
    return f"{name} refused or timed out" if may_be_wait else f"{name} refused"


def describe_step(record: Mapping[str, Any], name: str) -> str:
    """Return the state of a run's step. The console's `timeline.js` has the same rules."""
    part = record["participants"][name]
    missing = (
        each
        for each, one in record["participants"].items()
        if one["vote"] != "commit" and not is_hook(each)
    )
    is_reached = bool(part["vote"]) or name == next(missing, None)
    if name in saga_pauses.undone_once(record):
        return "undone, awaits its second undo"
    if name == saga_pauses.current_wait(record):
        return "waits for its signal"
    if part["vote"] == "abort":
        return "refused" if part["acked"] else "refused, not undone"
    if record["decision"] == "abort":
        if part["acked"]:
            return "undone" if is_reached or part.get("attempts") else "not started"
        return "done, not undone" if part["vote"] else "may have begun, not undone"
    if part["vote"]:
        return "done"
    if record["state"] == "lost":
        return "unknown"  # it may have run after the backup
    if "failure" in part:
        return "failing"
    return "not done" if is_reached else "not started"


def describe_worker(
    client: Client, record: Mapping[str, Any], *, is_unfinished: bool
) -> str | None:
    """Say which process has a run. A finished one can have a process after a forced `forget`."""
    if not (names := lock_names(record)):
        return None
    try:
        holder = _holder(client, names)
    except Forbidden:
        return f"unknown: {_may_not_read(names)}" if is_unfinished else None
    if holder is None and saga_pauses.is_paused(record):
        return "none is needed now"
    return holder or ("no worker has this run" if is_unfinished else None)


def warn_if_unknown(client: Client, names: list[str]) -> None:
    """Warn if `without_worker` cannot tell whether a process has the run."""
    try:
        _holder(client, names)
    except Forbidden:
        warn(f"a step may still be running, and take effect later: {_may_not_read(names)}")


def warn_if_held(client: Client, names: list[str]) -> None:
    """Warn if a process has a run that is forgotten by force."""
    with suppress(Forbidden):
        if holder := _holder(client, names):
            warn(f"{holder}: stop that process, then check what its step, undo or hook has done")


@contextmanager
def without_worker(client: Client, names: list[str]) -> Iterator[None]:
    """Wait until no process has a run, and keep workers from taking it if the identity may.

    Raises:
        StateError: a process still has the run after `FORGET_WAIT`.
    """
    with ExitStack() as held:
        for name in names:
            try:
                held.enter_context(client.lock(name, wait=FORGET_WAIT, meta=FORGETTING))
            except LockTimeout:
                raise _still_running(client, name) from None
            except (Forbidden, LimitReached, Malformed):  # `forget` must work in a full cluster
                _await_release(client, name)
        yield


def _await_release(client: Client, name: str) -> None:
    deadline = time.monotonic() + FORGET_WAIT
    with suppress(Forbidden):  # see `warn_if_unknown`
        while _holder(client, [name]):
            if time.monotonic() >= deadline:
                raise _still_running(client, name)
            time.sleep(POLL)


def _still_running(client: Client, name: str) -> StateError:
    holder = _holder(client, [name]) or "a process had this run until now"
    return StateError(
        f"nothing was changed: {holder}, and its step, undo or hook can still take effect. Wait for"
        " it or stop that process, and check `raftcoord tx show` again; --force forgets the run"
        " anyway"
    )


def _holder(client: Client, names: list[str]) -> str | None:
    """Describe the holder of any of these locks, or return None.

    Raises:
        Forbidden: the identity may read none of them.
    """
    refusals = []
    for name in names:
        try:
            holders = get(client, f"/v1/locks/{quote(name, safe='')}")["holders"]
        except Forbidden as error:
            refusals.append(error)
        except Malformed:  # the name is too long for a lock
            continue
        else:
            for holder in holders:
                process = holder["owner"] + _host_and_pid(client, holder.get("session"))
                return f"{process} has had this run for {short_duration(holder['held_for'])}"
    if refusals and len(refusals) == len(names):
        raise refusals[0]
    return None


def _host_and_pid(client: Client, session: int | None) -> str:
    """Locate a process, because all replicas of a program may have the same client name."""
    if session is not None:
        with suppress(CallerError, StateError):  # it is another identity's, or has just ended
            meta = get(client, f"/v1/sessions/{session}").get("meta", {})
            if "host" in meta and "pid" in meta:
                return f" (host {meta['host']}, pid {meta['pid']})"
    return ""


def _may_not_read(names: list[str]) -> str:
    return f"this identity may not read the lock {names[0]}, which names the run's process"
