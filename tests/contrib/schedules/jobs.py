"""A job for each scheduler that is due every second, and records the second of each run."""

from apscheduler.events import EVENT_JOB_EXECUTED
from apscheduler.schedulers.blocking import BlockingScheduler
from celery import Celery, signals

from raftcoord.client import Client
from raftcoord.contrib.apscheduler import Executor

app = Celery("beat", broker="memory://")
app.conf.beat_schedule = {"job": {"task": "job", "schedule": 1}}


def record(name, line):
    with open(f"{name}.log", "a") as file:
        file.write(f"{line}\n")


@signals.beat_init.connect
def observe(sender, **_):
    def published(**_):
        record("celery", int(sender.scheduler.schedule["job"].last_run_at.timestamp()))

    signals.after_task_publish.connect(published, weak=False)
    record("ready", "celery")


if __name__ == "__main__":
    scheduler = BlockingScheduler(executors={"default": Executor(Client(), "web")}, timezone="UTC")
    scheduler.add_job(lambda: None, "cron", second="*", id="job", misfire_grace_time=60)
    scheduler.add_listener(
        lambda event: record("apscheduler", event.scheduled_run_time), EVENT_JOB_EXECUTED
    )
    record("ready", "apscheduler")
    scheduler.start()
