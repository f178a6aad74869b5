"""The worker of DBOS: `python -m bench.workers.theirs JOB`."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any, Final

import msgspec
import sqlalchemy

from bench.workers.meter import CONCURRENCY, DATA, STEPS, Job, Meter

NAME: Final = "order"
"""Name of the application, its queue and its workflow."""
POLLING_INTERVAL: Final = 0.01
"""Seconds. The default of 1 would limit the worker to 8 runs per second. This is a fifth of the
processor time that 8 runs take, so the worker stays busy; 1 ms costs more time for each run."""


def _fill(dbos: Any, job: Job) -> None:
    """Add the job's runs, and give the planner the statistics that autovacuum would."""
    dbos.run_dbos_database_migrations(job.address)
    client = dbos.DBOSClient(system_database_url=job.address, application_name=NAME)
    engine = sqlalchemy.create_engine(job.address)
    with engine.begin() as connection:
        for _ in range(job.new):
            options = {"queue_name": NAME, "workflow_name": NAME}
            client.enqueue_in_transaction(connection, options, DATA)
    with engine.execution_options(isolation_level="AUTOCOMMIT").connect() as connection:
        connection.exec_driver_sql("vacuum analyze")
    engine.dispose()
    client.destroy()


def main(job: Job) -> None:
    """Add the job's runs, and work until it is measured."""
    dbos = import_module("dbos")
    _fill(dbos, job)
    meter = Meter(job)

    def step_of(name: str) -> Any:
        def step(data: object) -> object:
            return meter.step(name)

        return dbos.DBOS.step(name=name)(step)

    steps = [step_of(name) for name in STEPS]

    def workflow(data: object) -> None:
        for step in steps:
            step(data)

    dbos.DBOS.workflow(name=NAME)(workflow)
    dbos.DBOS(config={"name": NAME, "system_database_url": job.address, "log_level": "WARNING"})
    dbos.DBOS.launch()
    dbos.DBOS.register_queue(
        NAME, worker_concurrency=CONCURRENCY, polling_interval_sec=POLLING_INTERVAL
    )
    meter.done.wait()
    dbos.DBOS.destroy(workflow_completion_timeout_sec=60)
    meter.write()


if __name__ == "__main__":
    main(msgspec.json.decode(sys.argv[1], type=Job))
