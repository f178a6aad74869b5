"""The schedulers. test_frameworks.py runs the cases with Celery and APScheduler."""
