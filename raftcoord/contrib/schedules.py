"""Claims of scheduled runs, shared by the Celery and APScheduler integrations.

The key `schedules/NAME/JOB` holds the time of a job's last run. A process reads it, asks the job's
own schedule whether a run is due after that time, and writes the new time with `if_version`. Only
the process whose write succeeds starts the run.

An elected scheduler would pause all jobs until a dead leader's lease expires. A slot per run needs
a name on which all processes agree, but each process counts an interval from its own start.
"""

import hashlib
import logging
import os
import re
import secrets
import shlex
import socket
from datetime import UTC, datetime, timedelta
from typing import Annotated, Final
from urllib.parse import quote

import msgspec

from raftcoord.client import AsyncClient, Client
from raftcoord.client.core import Forkable
from raftcoord.client.keys.values import KEY_BYTES
from raftcoord.client.sync.keys import Keys
from raftcoord.errors import ClusterError, Malformed, OutcomeUnknown, PreconditionFailed

PREFIX: Final = "schedules/"
MAX_CLOCK_SKEW: Final = timedelta(seconds=5)
"""How far a stored time may be in the future without a warning."""
TRANSIENT_ERRORS: Final = (ClusterError, OutcomeUnknown, TimeoutError)
_ESCAPED: Final = re.compile(r"[%\x00-\x1f\x7f-\x9f\ud800-\udfff]")

log = logging.getLogger("raftcoord.schedules")


class Record(msgspec.Struct):
    """The value of a job's key.

    Attributes:
        time: time of the last run, or the time from which a new job counts.
        started_by: the process that claimed the run; None if the job has not run yet.
        claim: random id by which a process recognizes its write after a lost response.
    """

    time: Annotated[datetime, msgspec.Meta(tz=True)]
    started_by: str | None
    claim: str


def parse_record(value: object) -> Record | None:
    """Return the record in a key's value, or None if the value is something else."""
    try:
        return msgspec.convert(value, Record)
    except msgspec.ValidationError:
        return None


def schedule_prefix(name: object) -> str:
    """Return the prefix of a schedule's keys. Raises Malformed."""
    if isinstance(name, str) and 0 < len(name) <= 100 and name.isprintable() and "/" not in name:
        return f"{PREFIX}{name}/"
    allowed = "1 to 100 printable characters without '/'"
    text = f"the schedule's name is {name!r}; allowed: {allowed}"
    raise Malformed(text, field="name", allowed=allowed)


def job_key(prefix: str, job: str) -> str:
    """Return a valid and distinct key for any job. Celery's names can include task arguments."""
    key = prefix + _ESCAPED.sub(lambda found: quote(found[0], errors="surrogatepass"), job)
    if len(encoded := key.encode()) <= KEY_BYTES:
        return key
    suffix = f"%%{hashlib.sha256(encoded).hexdigest()}"
    return encoded[: KEY_BYTES - len(suffix)].decode(errors="ignore") + suffix


class Claim(Forkable):
    """One process's attempts to claim one run: `read`, then `write` if the run is due.

    After an error, retry with the same object. It recognizes its own write whose response was
    lost, so that the run is still due for this process, and for no other. Both methods block.
    """

    def __init__(self, client: Client | AsyncClient, key: str) -> None:
        self._core = client._binding.core if isinstance(client, AsyncClient) else client._core
        self._key = key
        self._id = secrets.token_hex(8)
        self._version = 0
        self._last_run: datetime | None = None

    def read(self, now: datetime, timeout: float | None = None) -> datetime | None:
        """Return the time of the last run in UTC, or None if the job has no key.

        Args:
            now: the scheduler's current time.
            timeout: seconds after which to raise TimeoutError; None for the `retry_timeout`.
        """
        # A timeout does not cancel the request, so the client still moves on from a hanging node.
        reading = self._core.background.submit(Keys(self._core)._store.entry(self._key))
        try:
            entry = reading.result(timeout)
        except TimeoutError:
            raise TimeoutError("the cluster did not respond in time") from None
        if entry is None:
            self._version, self._last_run = 0, None
            return None
        remedy = f"run `raftcoord key delete {shlex.quote(self._key)}`"
        if (record := parse_record(entry.value)) is None:
            text = f"the key holds no scheduler's record; if no other program needs it, {remedy}"
            raise Malformed(text, field="value", allowed="a record of a run")
        if record.time - now > MAX_CLOCK_SKEW:
            log.warning(
                "%s is paused: %s stored the future time %s; correct the clocks, then wait or %s",
                *(self._key, record.started_by or "a scheduler", record.time, remedy),
            )
        self._version = entry.version
        if record.claim != self._id:
            self._last_run = record.time.astimezone(UTC)
        return self._last_run

    def write(self, time: datetime, *, is_run: bool = True) -> bool:
        """Store a time, and return False instead if the key has changed since `read`."""
        process = self._core.name or f"{socket.gethostname()}:{os.getpid()}"
        record = Record(time.astimezone(UTC), process if is_run else None, self._id)
        try:
            Keys(self._core).put(self._key, msgspec.to_builtins(record), if_version=self._version)
        except PreconditionFailed:
            return False
        return True

    def log_failure(self, time: datetime, error: Exception) -> None:
        """Log a run that this process could not claim."""
        level = logging.WARNING if isinstance(error, TRANSIENT_ERRORS) else logging.ERROR
        reason = f"{type(error).__name__}: {error}"
        log.log(level, "could not claim the run of %s at %s: %s", self._key, time, reason)
