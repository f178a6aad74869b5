"""What the workers of sagas and of pollers share. This package imports neither of them.

A worker is written once, as coroutines, and serves both `Client` and `AsyncClient`. It starts a
*job*, which is a thread or a task, for each piece of work. The job calls the program's functions.

- `adapters`: requests, waits and the start of a job, with either client.
- `jobs`: the jobs that a worker has started.
- `calls`: one call of a program's function, inside `around` and within a timeout.
- `django_requests`: gives a job a thread for Django's queries, and closes its connections.
"""
