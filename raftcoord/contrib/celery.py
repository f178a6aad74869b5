"""A scheduler for Celery beat that can run on any number of machines."""

from datetime import datetime
from functools import cached_property
from typing import Any, Final

from celery import beat
from celery.utils.time import maybe_make_aware

from raftcoord.client import Client, Unavailable
from raftcoord.contrib.schedules import Claim, job_key, log, schedule_prefix
from raftcoord.errors import Malformed

__all__ = ["Scheduler"]

RETRY_TIMEOUT = 3.0
"""Seconds for which the client retries a request. Beat has one thread for all jobs."""
RETRY_DELAY: Final = 1.0
"""Seconds until the next tick after a failed claim."""


class Scheduler(beat.Scheduler):
    """Beat scheduler that sends each due task at most once, however many beats are running.

    Select it with `celery beat -S raftcoord`. It reads two settings of the Celery application:

    - `raftcoord_nodes`: addresses of the cluster. Defaults to RAFTCOORD_NODES.
    - `raftcoord_schedule`: name that the beats share. Defaults to the application's name.

    The credential and the TLS files come from the environment variables of `Client`.
    """

    def __init__(self, app: Any, *args: Any, **options: Any) -> None:
        name = app.conf.get("raftcoord_schedule") or app.main
        if name in (None, "__main__"):
            text = 'the Celery application has no name; use Celery("NAME") or raftcoord_schedule'
            raise Malformed(text, field="raftcoord_schedule", allowed="a name")
        self._prefix = schedule_prefix(name)
        self._loaded_jobs: set[str] = set()
        self._open_claims: dict[str, Claim] = {}
        self._logged_at: dict[str, datetime | None] = {}  # None: failed before a run was due
        super().__init__(app, *args, **options)

    @cached_property
    def _client(self) -> Client:
        return Client(self.app.conf.get("raftcoord_nodes"), retry_timeout=RETRY_TIMEOUT)

    @property
    def info(self) -> str:
        """The scheduler's line in beat's banner."""
        return f"    . keys -> {self._prefix}"

    def setup_schedule(self) -> None:
        """Load `beat_schedule`. The base class's order would drop `celery.backend_cleanup`."""
        self.merge_inplace(self.app.conf.beat_schedule)
        self.install_default_entries(self.schedule)

    def tick(self, *args: Any, **options: Any) -> float:
        """Send the due tasks that this beat can claim, and return the seconds to sleep.

        Celery's heap is not used, because another beat can change any job's next time.
        """
        client, delays = self._client, [self.max_interval]
        outage: Unavailable | None = None
        for name, entry in list(self.schedule.items()):
            if name not in self._open_claims:
                self._open_claims[name] = Claim(client, job_key(self._prefix, str(name)))
            is_due = False
            try:
                is_due, delay = entry.is_due()
                if is_due or name not in self._loaded_jobs:
                    if outage is not None:  # wait for the cluster once per tick, not once per job
                        raise outage
                    self._send_if_claimed(entry)
                    delay = 0  # the next tick computes it from the new `last_run_at`
            except Exception as error:  # noqa: BLE001  # one job must not end beat
                outage = error if isinstance(error, Unavailable) else outage
                self._log_once_per_run(entry, error, is_due=is_due)
                delay = RETRY_DELAY
            delays.append(delay)
        return min(delay for delay in delays if delay is not None)

    def _send_if_claimed(self, entry: Any) -> None:
        claim, now = self._open_claims[entry.name], _now(entry)
        if (last_run := claim.read(now)) is not None:
            # A crontab compares hours in the zone of this value. A time in the future is not
            # kept, so that beat notices when the operator deletes the key.
            entry.last_run_at = min(last_run, _now(entry)).astimezone(now.tzinfo)
        since = last_run or maybe_make_aware(entry.last_run_at)
        is_due, _ = entry.schedule.is_due(since.astimezone(now.tzinfo))
        if is_due:
            producer = self.producer  # first: a beat that cannot connect must not claim
            now = _now(entry)  # a time before `is_due` could leave the same run due
            if not claim.write(now):
                return
            self.reserve(entry).last_run_at = now
            self.apply_entry(entry, producer=producer)
        elif last_run is None and not claim.write(since, is_run=False):
            return
        self._loaded_jobs.add(entry.name)
        del self._open_claims[entry.name]
        self._logged_at.pop(entry.name, None)

    def _log_once_per_run(self, entry: Any, error: Exception, *, is_due: bool) -> None:
        if not is_due:
            if entry.name not in self._logged_at:
                self._logged_at[entry.name] = None
                key = job_key(self._prefix, str(entry.name))
                log.warning("could not check whether %s is due; retrying: %s", key, str(error))
            return
        logged_at = self._logged_at.get(entry.name)
        try:
            is_another_run = logged_at is None or entry.schedule.is_due(logged_at)[0]
        except Exception:  # noqa: BLE001  # the job's failure is already logged
            return
        if is_another_run:
            self._logged_at[entry.name] = now = _now(entry)
            self._open_claims[entry.name].log_failure(now, error)

    def close(self) -> None:
        """Close the connections. The keys stay for the other beats."""
        if client := self.__dict__.pop("_client", None):
            client.close()
        self._open_claims.clear()
        super().close()


def _now(entry: Any) -> datetime:
    """Return the current time of a job's schedule, which may have a `nowfun` in another zone."""
    return maybe_make_aware(entry.default_now())
