"""Settings and Celery application of a Django project. PGHOST names its database server."""

from celery import Celery, signals

SECRET_KEY, USE_TZ, TIME_ZONE = "test", True, "UTC"
INSTALLED_APPS = ["django_celery_beat"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "postgres",
        "USER": "postgres",
        "CONN_MAX_AGE": None,
    }
}

app = Celery("shop", broker="memory://")
app.conf.update(beat_max_loop_interval=0.2, result_expires=None)


@signals.beat_init.connect
def observe(sender, **_):
    def record(line):
        with open("runs.log", "a") as file:
            file.write(f"{line}\n")

    def published(headers, **_):
        entry = sender.scheduler._schedule[headers["task"]]
        record(f"{entry.name} {int(entry.last_run_at.timestamp())}")

    signals.after_task_publish.connect(published, weak=False)
    record("ready")
