"""A scheduler for django-celery-beat's tables that can run on any number of machines.

The rows define the tasks, and the cluster decides which beat sends a recurring task. A one-off task
needs no key: the beat whose update disables the row sends it.

`DatabaseScheduler` saves its copies of the rows, which would undo the writes of other beats. This
scheduler updates single columns instead.
"""

import os
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Any

from celery.utils.time import maybe_make_aware
from django import db
from django.db import models, transaction
from django.utils import timezone
from django_celery_beat.models import PeriodicTask
from django_celery_beat.schedulers import DatabaseScheduler, ModelEntry

from raftcoord.contrib import celery
from raftcoord.contrib.schedules import Record, log

__all__ = ["Scheduler"]

DATABASE_TIMEOUT = 10
"""Seconds for connecting to PostgreSQL, and between two checks that its statements progress."""


class _Entry(ModelEntry):
    def _disable(self, model: Any) -> None:
        _update(_unchanged(model), enabled=False, last_run_at=None)
        model.enabled = False


class Scheduler(celery.Scheduler, DatabaseScheduler):
    """Beat scheduler that sends each due task of django-celery-beat's tables at most once.

    Select it with `celery beat -S raftcoord-django`. It has the settings of
    `raftcoord.contrib.celery.Scheduler`.
    """

    Entry = _Entry
    _last_change: datetime | None = None
    _has_read_failed = False

    def setup_schedule(self) -> None:
        """Copy `beat_schedule` to the tables."""
        with _database():
            DatabaseScheduler.setup_schedule(self)

    def schedule_changed(self) -> bool:
        """Detect an edit, even by a machine whose clock is behind. Raises the database's errors."""
        db.close_old_connections()
        previous, self._last_change = self._last_change, self.Changes.last_change()
        return self._last_change != previous

    def all_as_schedule(self) -> dict[str, Any]:
        """Load the enabled rows. The base class leaves out those that are not due soon."""
        recurring = self.Model.objects.filter(enabled=True, one_off=False)
        self._recurring_jobs = set(recurring.values_list("name", flat=True))
        return super().all_as_schedule()

    def sync(self) -> None:
        """Do nothing, because each run is written to its row at once."""

    def tick(self, *args: Any, **options: Any) -> float:
        """Send the due tasks, but none without the database: they may have been edited."""
        try:
            with _database():
                entries = dict(self.schedule)
        except db.Error as error:
            if not self._has_read_failed:
                log.warning("could not read the periodic tasks; retrying: %s", str(error))
            self._has_read_failed = self._initial_read = True
            return celery.RETRY_DELAY
        self._has_read_failed = False
        return self._tick(entries, self._recurring_jobs)

    def is_due(self, entry: Any) -> tuple[bool, float]:
        """Ask the entry, but disable a finished one-off task without saving its whole row."""
        if entry.model.enabled and entry.model.one_off and entry.model.total_run_count:
            self._finish(entry)
        return entry.is_due()

    def _counts_from(self, entry: Any, record: Record | None) -> datetime:
        in_row = maybe_make_aware(entry.model.last_run_at).astimezone(UTC)
        start = entry.model.start_time
        if start and in_row < maybe_make_aware(start):  # the first run is due at the start time
            return max(in_row, record.time) if record and record.started_by else in_row
        return max(in_row, super()._counts_from(entry, record))

    def _send_if_claimed(self, entry: Any) -> None:
        if not entry.model.one_off and not entry.model.clocked:
            super()._send_if_claimed(entry)
            return
        self._jobs[entry.name].is_loaded = True
        if self.is_due(entry)[0]:
            producer = self.producer  # first: a beat that cannot connect must not claim
            if self._finish(entry):
                self.apply_entry(entry, producer=producer)

    def _finish(self, entry: Any) -> bool:
        """Disable a one-off task. Return False if another beat or an edit came first."""
        columns = {"last_run_at": None, "total_run_count": 0, "date_changed": timezone.now()}
        is_first = _update(_unchanged(entry.model), enabled=False, **columns)
        entry.model.enabled = False
        self._initial_read = True  # the next tick reloads the rows
        return is_first

    def _send(self, entry: Any, now: datetime, producer: Any) -> None:
        entry.last_run_at, time = now, entry._default_now()  # naive if the project's times are
        self.apply_entry(entry, producer=producer)
        row = self.Model.objects.filter(pk=entry.model.pk, enabled=True)
        try:
            _update(row, last_run_at=time, total_run_count=models.F("total_run_count") + 1)
        except db.Error as error:
            log.warning("could not record the run of %s in its row: %s", entry.name, str(error))


def _unchanged(model: Any) -> Any:
    """Select a row unless it has been disabled or edited since it was read."""
    return type(model).objects.filter(pk=model.pk, enabled=True, date_changed=model.date_changed)


def _update(row: Any, **columns: Any) -> bool:
    """Update a row, and return whether it exists. An abandoned update is rolled back."""
    with _database() as connection, transaction.atomic(connection.alias):
        if connection.vendor == "postgresql":
            with connection.cursor() as cursor:  # one locked row must not stop the other tasks
                cursor.execute("set local lock_timeout = '1s'")
        return bool(row.update(**columns))


@contextmanager
def _database() -> Iterator[Any]:
    """Provide the tables' connection, and break it if PostgreSQL stops responding.

    libpq has no timeout for a response, and a frozen server cannot enforce `statement_timeout`.
    """
    connection = db.connections[db.router.db_for_write(PeriodicTask)]
    if connection.vendor != "postgresql":
        yield connection
        return
    connection.settings_dict["OPTIONS"].setdefault("connect_timeout", DATABASE_TIMEOUT)
    is_done, has_progressed = threading.Event(), threading.Event()

    def note_progress(execute: Any, *args: Any) -> Any:
        has_progressed.set()
        return execute(*args)

    def watch() -> None:
        while not is_done.wait(DATABASE_TIMEOUT):
            if not has_progressed.is_set() and (driver := connection.connection) is not None:
                with suppress(OSError, connection.Database.Error):  # it is already closed
                    with socket.socket(fileno=os.dup(driver.fileno())) as duplicate:
                        duplicate.shutdown(socket.SHUT_RDWR)
            has_progressed.clear()

    watchdog = threading.Thread(target=watch, name="raftcoord-database-timeout", daemon=True)
    watchdog.start()
    try:
        with connection.execute_wrapper(note_progress):
            yield connection
    except db.Error:
        connection.close()
        raise
    finally:
        is_done.set()
        watchdog.join()  # if its wait has just expired, it must not break the next connection
