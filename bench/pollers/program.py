"""The poller of `raftcoord worker bench.pollers.program:pollers`. `BENCH_JOB` has its `Job`."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any

import msgspec

from bench.pollers.job import CONCURRENCY, RING, VARIABLE, Job
from bench.pollers.rounds import Logged
from raftcoord.client import Poller
from raftcoord.client.pollers.rounds import Round
from raftcoord.contrib import sql

job = msgspec.json.decode(os.environ[VARIABLE], type=Job)
log = os.open(job.log, os.O_WRONLY | os.O_APPEND)
pool = import_module("psycopg_pool").ConnectionPool(job.url, min_size=CONCURRENCY + 1, open=True)


@contextmanager
def logged(tenant: Round) -> Iterator[None]:
    """Append the round to the log."""
    began = time.monotonic()
    has_failed = True
    try:
        yield
        has_failed = False
    finally:
        os.write(log, Logged(began, time.monotonic(), tenant.key, os.getpid(), has_failed).line())


pollers = Poller(RING, pause=job.load.pause, db=sql.Database(pool), around=logged)


@pollers.keys
def tenants(db: Any) -> list[int]:
    """Return the ids of all tenants."""
    return [tenant for (tenant,) in db.execute("select id from tenants")]


@pollers.poll
def poll(tenant: Round, db: Any) -> None:
    """Advance a tenant's cursor."""
    (position,) = db.execute("select position from tenants where id = %s", [tenant.key]).fetchone()
    if job.load.call:
        time.sleep(job.load.call)
    db.execute("update tenants set position = %s where id = %s", [position + 1, tenant.key])
