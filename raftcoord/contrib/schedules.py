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
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Annotated, Final
from urllib.parse import quote

import msgspec

from raftcoord.client import AsyncClient, Client, KeyEntry
from raftcoord.client.extensions import blocking_keys, settings_of, start_reading
from raftcoord.client.keys.values import KEY_BYTES
from raftcoord.errors import ClusterError, Malformed, OutcomeUnknown, PreconditionFailed

PREFIX: Final = "schedules/"
MAX_CLOCK_SKEW: Final = timedelta(seconds=5)
"""How far a stored time may be in the future without a warning."""
REMOVED: Final = "removed"
"""The `rule` of a job that is no longer in the schedule."""
TRANSIENT_ERRORS: Final = (ClusterError, OutcomeUnknown, TimeoutError)
_ESCAPED: Final = re.compile(r"[%\x00-\x1f\x7f-\x9f\ud800-\udfff]")

log = logging.getLogger("raftcoord.schedules")


class Record(msgspec.Struct, omit_defaults=True):
    """The value of a job's key.

    Attributes:
        time: time of the last run, or the time from which a new job counts.
        started_by: the process that claimed the run; None if the job has not run yet.
        claim: random id by which a process recognizes its write after a lost response.
        rule: description of the times at which the job is due. None matches every rule.
        since: time from which `rule` counts, if that is later than `time`.
    """

    time: Annotated[datetime, msgspec.Meta(tz=True)]
    started_by: str | None
    claim: str
    rule: str | None = None
    since: Annotated[datetime, msgspec.Meta(tz=True)] | None = None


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


def job_key(prefix: str, job: str, size: int = KEY_BYTES) -> str:
    """Return a valid and distinct key for any job. Celery's names can include task arguments.

    Args:
        size: most bytes of the result.
    """
    key = prefix + _ESCAPED.sub(lambda found: quote(found[0], errors="surrogatepass"), job)
    if len(encoded := key.encode()) <= size:
        return key
    suffix = f"%%{hashlib.sha256(encoded).hexdigest()}"
    return encoded[: size - len(suffix)].decode(errors="ignore") + suffix


def mark_removed_jobs(client: Client, prefix: str, jobs: Iterable[str]) -> None:
    """Mark a schedule's permanent keys as `REMOVED`, except those of `jobs`.

    Deleting a key would let two processes that still have the job start the same run.
    """
    current = {job_key(prefix, job) for job in jobs}
    for entry in client.keys.list(prefix):
        if entry.key in current or entry.expires_in is not None:
            continue
        if (record := parse_record(entry.value)) and record.rule != REMOVED:
            with suppress(PreconditionFailed):  # another process has marked or run the job
                value = entry.value | {"rule": REMOVED}
                client.keys.put(entry.key, value, if_version=entry.version)


class Claim:
    """One process's attempts to claim one run: `read`, then `write` if the run is due.

    After an error, retry with the same object. It recognizes its own write whose response was
    lost, so that the run is still due for this process, and for no other. Its requests block.

    Attributes:
        record: what `read` last found, apart from this object's own write.
    """

    def __init__(self, client: Client | AsyncClient, key: str) -> None:
        self._keys = blocking_keys(client)
        self._client_name = settings_of(client).name
        self._key = key
        self._id = secrets.token_hex(8)
        self._version = 0
        self.record: Record | None = None

    def fetch(self, timeout: float | None) -> KeyEntry | None:
        """Return the key's entry without interpreting it. For `timeout`, see `read`."""
        # A timeout does not cancel the request, so the client still moves on from a hanging node.
        reading = start_reading(self._keys, self._key)
        try:
            return reading.result(timeout)
        except TimeoutError:
            raise TimeoutError("the cluster did not respond in time") from None

    def read(self, now: datetime, timeout: float | None = None) -> datetime | None:
        """Return the time of the last run in UTC, or None if the job has no key.

        Args:
            now: the scheduler's current time.
            timeout: seconds after which to raise TimeoutError; None for the `retry_timeout`.
        """
        if (entry := self.fetch(timeout)) is None:
            self._version, self.record = 0, None
            return None
        remedy = f"run `raftcoord key delete {shlex.quote(self._key)}`"
        if (record := parse_record(entry.value)) is None:
            text = f"the key holds no scheduler's record; if no other program needs it, {remedy}"
            raise Malformed(text, field="value", allowed="a record of a run")
        if (latest := record.since or record.time) - now > MAX_CLOCK_SKEW:
            log.warning(
                "%s is paused: %s stored the future time %s; correct the clocks, then wait or %s",
                *(self._key, record.started_by or "a scheduler", latest, remedy),
            )
        self._version = entry.version
        if record.claim != self._id:
            self.record = record
        return None if self.record is None else self.record.time.astimezone(UTC)

    def write(
        self,
        time: datetime,
        *,
        is_run: bool = True,
        rule: str | None = None,
        ttl: float | None = None,
    ) -> bool:
        """Store a time, and return False instead if the key has changed since `read`.

        Args:
            time: time of the run.
            is_run: False stores the time from which a new job counts.
            rule: see `Record`.
            ttl: seconds after which the key is deleted; None for never.
        """
        process = self._client_name or f"{socket.gethostname()}:{os.getpid()}"
        record = Record(time.astimezone(UTC), process if is_run else None, self._id, rule)
        return self._put(record, ttl)

    def write_rule(self, rule: str, since: datetime) -> bool:
        """Store a job's rule unless the key has it, and keep the last run. Return as `write`."""
        if self.record is None:
            return self.write(since, is_run=False, rule=rule)
        later = since.astimezone(UTC) if since > self.record.time else None
        record = msgspec.structs.replace(self.record, rule=rule, since=later)
        return self.record.rule == rule or self._put(record)

    def _put(self, record: Record, ttl: float | None = None) -> bool:
        value = msgspec.to_builtins(record)
        try:
            self._keys.put(self._key, value, ttl=ttl, if_version=self._version)
        except PreconditionFailed:
            return False
        return True

    def log_failure(self, time: datetime, error: Exception) -> None:
        """Log a run that this process could not claim."""
        level = logging.WARNING if isinstance(error, TRANSIENT_ERRORS) else logging.ERROR
        reason = f"{type(error).__name__}: {error}"
        log.log(level, "could not claim the run of %s at %s: %s", self._key, time, reason)
