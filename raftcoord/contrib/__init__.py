"""Integrations with other software. Each needs that software, or its package extra.

- `apscheduler`, `celery`, `django_celery_beat`, `schedules`: one schedule in many processes.
- `postgres`: atomic transactions across PostgreSQL databases.
- `stalls`: the warning for a call into such software that is blocked.
- `tooz`, `tooz_locks`: a driver for OpenStack's coordination library.
"""
