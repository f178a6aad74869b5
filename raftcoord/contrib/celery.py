"""A scheduler for Celery beat that can run on any number of machines."""

import sys
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property
from typing import Any, Final

from celery import beat, schedules
from celery.exceptions import OperationalError
from celery.utils.time import maybe_make_aware

from raftcoord.client import Client
from raftcoord.contrib.schedules import (
    MAX_CLOCK_SKEW,
    TRANSIENT_ERRORS,
    Claim,
    Record,
    job_key,
    log,
    mark_removed_jobs,
    schedule_prefix,
)
from raftcoord.contrib.stalls import warn_if_blocked
from raftcoord.errors import Malformed, RaftcoordError

__all__ = ["Scheduler"]

RETRY_TIMEOUT = 3.0
"""Seconds for which the client retries a request. Beat has one thread for all jobs."""
RETRY_DELAY: Final = 1.0
"""Seconds until the next tick after a failed claim."""
BROKER_TIMEOUT = 10.0
"""Seconds for which the broker may be silent, unless `broker_transport_options` sets a limit."""
_OUTAGES: Final = (*TRANSIENT_ERRORS, OperationalError)
"""Failures of the cluster or the broker, for which the next job would wait again."""
_BLOCKED_ADVICE: Final = (
    "Beat sends no task meanwhile, and the broker may not have the last ones yet. RabbitMQ blocks"
    " publishers during a memory or disk alarm: check `rabbitmq-diagnostics alarms`"
)
_TIMEOUT_OPTIONS: Final = {
    "redis": ("socket_timeout", "socket_connect_timeout"),
    "amqp": ("read_timeout", "write_timeout"),
}


@dataclass
class _Job:
    """One beat's knowledge of a job.

    Attributes:
        rule: see `_rule`.
        seen_at: when this beat first saw the job with that rule.
        is_loaded: whether this beat has taken the last run from the job's key.
    """

    rule: str
    seen_at: datetime
    is_loaded: bool = False


class Scheduler(beat.Scheduler):
    """Beat scheduler that sends each due task at most once, however many beats are running.

    Select it with `celery beat -S raftcoord`. It reads these settings of the Celery application:

    - `raftcoord_nodes`: addresses of the cluster. Defaults to RAFTCOORD_NODES.
    - `raftcoord_cluster`: name of the cluster. Defaults to RAFTCOORD_CLUSTER_NAME.
    - `raftcoord_schedule`: name that the beats share. Defaults to the application's name.

    The credential and the TLS files come from the environment variables of `Client`.
    """

    def __init__(self, app: Any, *args: Any, **options: Any) -> None:
        name = app.conf.get("raftcoord_schedule") or app.main
        if name in (None, "__main__"):
            text = 'the Celery application has no name; use Celery("NAME") or raftcoord_schedule'
            raise Malformed(text, field="raftcoord_schedule", allowed="a name")
        self._prefix = schedule_prefix(name)
        self._jobs: dict[str, _Job] = {}
        self._marked_for: set[str] | None = None  # the jobs at the last `mark_removed_jobs`
        self._open_claims: dict[str, Claim] = {}
        self._logged_at: dict[str, datetime | None] = {}  # None: failed before a run was due
        super().__init__(app, *args, **options)

    @cached_property
    def _client(self) -> Client:
        nodes, cluster = map(self.app.conf.get, ("raftcoord_nodes", "raftcoord_cluster"))
        return Client(nodes, cluster=cluster, retry_timeout=RETRY_TIMEOUT)

    @cached_property
    def connection(self) -> Any:
        """The connection to the broker. It lasts one tick, so connecting tests the broker."""
        connection = self.app.connection_for_write()
        for option in _TIMEOUT_OPTIONS.get(connection.get_transport_cls().driver_type, ()):
            connection.transport_options.setdefault(option, BROKER_TIMEOUT)
        return connection

    def _ensure_connected(self) -> Any:
        """Try the broker's addresses without a pause; the next tick retries."""
        return self.connection.ensure_connection(
            max_retries=len(self.connection.alt), interval_start=0, interval_step=0
        )

    def _disconnect(self) -> None:
        self.__dict__.pop("producer", None)
        if connection := self.__dict__.pop("connection", None):
            # Publishing awaits no response, so a broker that has stopped reading blocks only this.
            with (
                warn_if_blocked(log, "closing the connection to the broker", _BLOCKED_ADVICE),
                suppress(OSError, *connection.connection_errors, *connection.channel_errors),
            ):
                connection.release()

    @property
    def info(self) -> str:
        """The scheduler's line in beat's banner."""
        return f"    . keys -> {self._prefix}"

    def setup_schedule(self) -> None:
        """Load `beat_schedule`. The base class's order would drop `celery.backend_cleanup`."""
        self.merge_inplace(self.app.conf.beat_schedule)
        self.install_default_entries(self.schedule)
        if "django_celery_beat.models" in sys.modules:  # Django imports it for INSTALLED_APPS
            log.warning(
                "-S raftcoord ignores the periodic tasks in django-celery-beat's tables;"
                " to send all that are enabled, use -S raftcoord-django"
            )

    def tick(self, *args: Any, **options: Any) -> float:
        """Send the due tasks that this beat can claim, and return the seconds to sleep.

        Celery's heap is not used, because another beat can change any job's next time.
        """
        return self._tick(dict(self.schedule), set(map(str, self.schedule)))

    def _tick(self, entries: dict[str, Any], all_jobs: set[str]) -> float:
        """Check `entries`, and treat the jobs that are not in `all_jobs` as removed."""
        for state in self._jobs, self._open_claims, self._logged_at:
            for name in state.keys() - entries.keys():
                del state[name]
        client, delays = self._client, [self.max_interval]
        outage: Exception | None = None
        for name, entry in entries.items():
            if name not in self._open_claims:
                self._open_claims[name] = self._new_claim(name)
            is_due = False
            try:
                job = self._job(entry)
                is_due, delay = self.is_due(entry)
                if is_due or not job.is_loaded:
                    if outage is not None:  # wait once per tick, not once per job
                        raise outage
                    self._send_if_claimed(entry)
                    delay = 0  # the next tick computes it from the new `last_run_at`
            except Exception as error:  # noqa: BLE001  # one job must not end beat
                outage = error if isinstance(error, _OUTAGES) else outage
                self._log_once_per_run(entry, error, is_due=is_due)
                delay = RETRY_DELAY
            delays.append(delay)
        self._disconnect()
        if outage is None and all_jobs != self._marked_for:
            try:
                mark_removed_jobs(client, self._prefix, all_jobs)
            except TRANSIENT_ERRORS:
                return RETRY_DELAY
            except RaftcoordError as error:
                log.error("could not mark the removed jobs in %s: %s", self._prefix, str(error))
            self._marked_for = all_jobs
        return min(delay for delay in delays if delay is not None)

    def _new_claim(self, name: object) -> Claim:
        return Claim(self._client, job_key(self._prefix, str(name)))

    def _job(self, entry: Any) -> _Job:
        job, rule = self._jobs.get(entry.name), _rule(entry)
        if job is None or job.rule != rule:
            job = self._jobs[entry.name] = _Job(rule, _now(entry).astimezone(UTC))
        return job

    def _send_if_claimed(self, entry: Any) -> None:
        job, claim = self._jobs[entry.name], self._open_claims[entry.name]
        claim.read(_now(entry))
        since, now = self._counts_from(entry, claim.record), _now(entry)
        # A time in the future is not kept, so that beat notices when the operator deletes the key.
        entry.last_run_at = min(since.astimezone(UTC), now).astimezone(now.tzinfo)
        if _is_due_since(entry, since) and self.is_due(entry)[0]:
            producer = self.producer  # first: a beat that cannot connect must not claim
            now = _now(entry)  # a time before `is_due` could leave the same run due
            if not claim.write(now, rule=job.rule):
                return
            del self._open_claims[entry.name]
            self._send(entry, now, producer)
        elif since - now > MAX_CLOCK_SKEW or claim.write_rule(job.rule, since):
            del self._open_claims[entry.name]
        else:
            return
        job.is_loaded = True
        self._logged_at.pop(entry.name, None)

    def _counts_from(self, entry: Any, record: Record | None) -> datetime:
        """Return the time after which a job's next run is due."""
        if record is None:
            return maybe_make_aware(entry.last_run_at)
        job, since = self._jobs[entry.name], record.since or record.time
        if record.rule in (None, job.rule) or not _is_due_since(entry, since):
            return since
        # The job has changed or returned, so it has missed no run before this beat saw it.
        return max(since, job.seen_at)

    def _send(self, entry: Any, now: datetime, producer: Any) -> None:
        self.reserve(entry).last_run_at = now
        self.apply_entry(entry, producer=producer)

    def apply_async(self, entry: Any, *args: Any, **options: Any) -> Any:
        """Publish a task without retries: after a timeout, the broker may have the message."""
        entry.options = {"retry": False, **entry.options}
        try:
            return super().apply_async(entry, *args, **options)
        except beat.SchedulingError:
            self._disconnect()  # test the broker again before the next claim
            raise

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
            self._new_claim(entry.name).log_failure(now, error)

    def close(self) -> None:
        """Close the connections. The keys stay for the other beats."""
        if client := self.__dict__.pop("_client", None):
            client.close()
        self._open_claims.clear()
        self._disconnect()
        super().close()


def _rule(entry: Any) -> str:
    """Describe when a job is due, in the same text on every machine and version of Celery.

    An interval's length is left out, because any interval counts from the last run.
    """
    schedule = entry.schedule
    if isinstance(schedule, schedules.solar):
        return f"{schedule.event} {schedule.lat:g} {schedule.lon:g}"
    if type(schedule) is schedules.schedule:
        return "interval"
    # Its offsets in winter and summer identify a zone, which can have several names or none.
    zone = _now(entry).tzinfo
    words = [f"{datetime(2025, month, 1, tzinfo=UTC).astimezone(zone):%z}" for month in (1, 7)]
    if isinstance(schedule, schedules.crontab):
        fields = "minute", "hour", "day_of_month", "month_of_year", "day_of_week"
        words += [f"{sum(1 << value for value in getattr(schedule, name)):x}" for name in fields]
    return " ".join(words)


def _is_due_since(entry: Any, time: datetime) -> bool:
    # A crontab compares hours in the zone of its argument.
    return entry.schedule.is_due(time.astimezone(_now(entry).tzinfo))[0]


def _now(entry: Any) -> datetime:
    """Return the current time of a job's schedule, which may have a `nowfun` in another zone."""
    return maybe_make_aware(entry.default_now())
