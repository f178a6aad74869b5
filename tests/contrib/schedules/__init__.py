"""Programs that test_frameworks.py runs in an environment with Celery and APScheduler."""
