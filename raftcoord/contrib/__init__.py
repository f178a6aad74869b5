"""Integrations with other software. Each needs that software, or its package extra.

- `apscheduler`, `celery`, `django_celery_beat`, `schedules`: one schedule in many processes.
- `sql`: fences, saga steps, an outbox and two-phase commit in SQL databases.
- `mysql`, `postgres`, `sqlite`: the operations of each database for `sql`.
- `stalls`: the warning for a call into such software that is blocked.
- `tooz`, `tooz_locks`: a driver for OpenStack's coordination library.
"""
