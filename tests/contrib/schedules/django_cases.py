"""The real django-celery-beat on PostgreSQL."""

import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import django
import pytest
from celery.beat import Service
from django.core.management import call_command
from django.db import connection

from cluster.harness.waiting import wait_for
from tests.contrib.harness.servers import Server
from tests.contrib.schedules import django_site
from tests.contrib.schedules.world import frozen


def ago(**duration):
    return datetime.now(UTC) - timedelta(**duration)


@pytest.fixture(scope="module")
def server():
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        stack.callback((made := Server()).close)
        patch.setenv("PGHOST", str(made.folder))
        patch.setenv("DJANGO_SETTINGS_MODULE", django_site.__name__)
        django.setup()
        call_command("migrate", verbosity=0)
        yield made


class Site:
    """The tables, and two beats that append each task's name to `sent`."""

    def __init__(self):
        from django_celery_beat import models

        self.models, self.rows, self.sent = models, models.PeriodicTask.objects, []
        self.rows.all().delete()
        django_site.app.set_current()
        django_site.app.send_task = self.send_task
        self.beats = [
            Service(django_site.app, scheduler_cls="raftcoord-django").scheduler for _ in range(2)
        ]

    def send_task(self, name, *_, **__):
        self.sent.append(name)
        return SimpleNamespace(id=name)

    def add(self, name="job", every=3600, **columns):
        interval = self.models.IntervalSchedule.objects.create(every=every, period="seconds")
        return self.rows.create(name=name, task=name, interval=interval, **columns)

    def add_one_off(self):
        clocked = self.models.ClockedSchedule.objects.create(clocked_time=ago(hours=1))
        return self.rows.create(name="once", task="once", clocked=clocked, one_off=True)

    def update(self, **columns):
        """Edit all rows as the admin's actions do."""
        self.rows.update(**columns)
        self.models.PeriodicTasks.update_changed()

    def tick(self):
        """Let both beats read the rows before either sends, and return the tasks sent so far."""
        for beat in self.beats:
            dict(beat.schedule)
        for beat in self.beats:
            while beat.tick() == 0:
                pass
        return self.sent


@pytest.fixture
def site(server, raftcoord_cluster, monkeypatch):
    monkeypatch.setenv("RAFTCOORD_NODES", raftcoord_cluster.address)
    yield (made := Site())
    for beat in made.beats:
        beat.close()
    connection.close()


def test_plain_scheduler_warns_that_it_ignores_the_tables(site, caplog):
    assert not caplog.get_records("setup")
    Service(django_site.app, scheduler_cls="raftcoord").scheduler.close()
    assert "-S raftcoord-django" in caplog.text


def test_overdue_row_is_sent_and_counted_once(site):
    site.add(last_run_at=ago(days=1), total_run_count=7)
    site.add("disabled", start_time=ago(days=1), enabled=False)
    assert site.tick() == ["job"]
    assert site.rows.get(last_run_at__gt=ago(hours=1)).total_run_count == 8


def test_one_off_is_sent_once_each_time_it_is_enabled(site, raftcoord_client):
    site.add_one_off()
    assert site.tick() == ["once"]
    assert not site.rows.get().enabled
    site.update(enabled=True)
    assert site.tick() == ["once"] * 2
    assert not raftcoord_client.keys.list()


@pytest.mark.parametrize("one_off", [False, True])
def test_first_run_is_at_the_start_time(site, one_off):
    site.add(one_off=one_off)
    assert site.tick() == []
    site.update(start_time=ago(minutes=-10))
    assert site.tick() == []
    site.update(start_time=ago(seconds=0))
    assert site.tick() == ["job"]


def test_edited_crontab_waits_for_its_next_time(site):
    site.add(every=9 * 86_400, last_run_at=ago(days=2))
    site.tick()
    past = ago(minutes=30)
    crontab = site.models.CrontabSchedule.objects.create(minute=past.minute, hour=past.hour)
    site.update(interval=None, crontab=crontab)
    assert site.tick() == []


def test_edit_from_a_slow_clock_is_noticed(site):
    site.add(last_run_at=ago(days=1), every=9 * 86_400)
    site.tick()
    site.models.IntervalSchedule.objects.update(every=3600)
    site.models.PeriodicTasks.objects.update(last_update=ago(days=1))
    assert site.tick() == ["job"]


def test_locked_rows_delay_only_one_off_tasks(site, server):
    site.add_one_off()
    site.add(last_run_at=ago(days=1))
    with server.connect() as other:
        other.execute("select from django_celery_beat_periodictask for update")
        site.beats[0].tick()
        assert site.sent == ["job"]
    assert site.tick() == ["job", "once"]


def test_ticks_end_while_the_database_is_silent(site, silent_address, monkeypatch, caplog):
    site.add(last_run_at=ago(days=1))
    with frozen(connection.connection.info.backend_pid), monkeypatch.context() as patch:
        patch.setattr("raftcoord.contrib.django_celery_beat.DATABASE_TIMEOUT", 1)
        host, port = silent_address.split(":")
        patch.setitem(connection.settings_dict, "OPTIONS", {"host": host, "port": port})
        site.beats[0].tick()  # waits for a response
        site.beats[0].tick()  # waits for a connection
    assert (site.sent, caplog.text.count("could not read")) == ([], 1)
    assert site.tick() == ["job"]


def test_late_timeout_spares_the_next_connection(site, silent_address, monkeypatch):
    watchdogs = set()

    class LateEvent(threading.Event):
        def wait(self, timeout):
            watchdogs.add(threading.current_thread())
            if not (is_set := super().wait(timeout)):
                time.sleep(2)  # the thread gets no processor until connecting has failed, at 2 s
            return is_set

    site.add(last_run_at=ago(days=1))
    connection.close()
    with monkeypatch.context() as patch:
        late = SimpleNamespace(Event=LateEvent, Thread=threading.Thread)
        patch.setattr("raftcoord.contrib.django_celery_beat.threading", late)
        patch.setattr("raftcoord.contrib.django_celery_beat.DATABASE_TIMEOUT", 1)
        host, port = silent_address.split(":")
        patch.setitem(connection.settings_dict, "OPTIONS", {"host": host, "port": port})
        site.beats[0].tick()
    connection.ensure_connection()
    (watchdog,) = watchdogs
    watchdog.join()
    assert site.tick() == ["job"]


def test_three_beats_survive_kills_and_outages(site, server, raftcoord_cluster, tmp_path):
    command = [sys.executable, "-m", "celery", "-A", django_site.__name__, "beat"]
    (log := tmp_path / "runs.log").touch()

    def lines(start):
        return [line for line in log.read_text().splitlines() if line.startswith(start)]

    def wait_for_runs():
        wanted = len(lines("job")) + 2
        wait_for(lambda: len(lines("job")) >= wanted, "more runs")

    with ExitStack() as stack:
        beats, errors = [], tmp_path / "errors.log"
        for _ in range(3):
            beat = subprocess.Popen(
                [*command, "-S", "raftcoord-django", "-f", errors], cwd=tmp_path
            )
            beats.append(stack.enter_context(beat))
            stack.callback(beat.kill)
        wait_for(lambda: len(lines("ready")) == 3, "the beats")
        site.add(every=1)
        site.add_one_off()
        wait_for_runs()
        raftcoord_cluster.stop_leading()
        wait_for(lambda: "could not claim" in errors.read_text(), "a failed claim")
        raftcoord_cluster.lead_again()
        wait_for_runs()
        server.kill()
        wait_for(lambda: errors.read_text().count("could not read") >= 3, "failed reads")
        server.start()
        for beat in beats:
            wait_for_runs()
            assert beat.poll() is None
            beat.kill()
    assert len(set(lines("job"))) == len(lines("job"))
    assert len(lines("once")) == 1
