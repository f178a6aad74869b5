"""Response bodies for the workers of sagas and pollers."""

from typing import NotRequired, TypedDict

from raftcoord.server.schemas.common import Next


class WorkerRun(TypedDict):
    """A run that a worker is executing.

    Attributes:
        id: the id of its transaction.
        key: the key of its transaction.
        step: the step or hook that is running.
        undoing: the run has aborted, so the worker undoes that step, unless it is `interrupted`.
        interrupted: after a rollback or a timeout, either that step or its undo is running.
        running_for: seconds for which it has been running, at least.
        overdue: the run has the problem `overdue`.
    """

    id: int
    key: str
    step: str
    undoing: bool
    interrupted: bool
    running_for: float
    overdue: bool


class WorkerPoller(TypedDict):
    """A poller of a worker. Only `name` is present unless the worker is a member of its ring.

    Attributes:
        name: the name of the poller and of its ring.
        keys: the number of keys that this worker polls.
        failing: the number of those whose last round has failed.
        overdue: the number of those that have exceeded the poller's `timeout`.
        listing_fails: the worker's `keys` function fails or hangs.
    """

    name: str
    keys: NotRequired[int]
    failing: NotRequired[int]
    overdue: NotRequired[int]
    listing_fails: NotRequired[bool]


class Worker(TypedDict):
    """A process that executes sagas or pollers.

    Attributes:
        id: the id of the session with which `raftcoord worker` has announced itself. For any other
            process, that of its oldest session with a run or a poller.
        name: the name of its client.
        identity: the identity that has opened its sessions.
        host: the name of its host.
        pid: its process id.
        version: its version of raftcoord; null if it has not announced itself.
        concurrency: its `--concurrency`; null if it has not announced itself.
        last_seen: seconds since it last renewed a session.
        silent: it has missed the renewals of all its sessions, so it is dead, frozen or cut off.
        partial: the caller's rules can hide its runs or its pollers' status.
        sagas: the start of the keys of each of its sagas, such as `steps/order/`.
        pollers: its pollers.
        omitted: the number of further sagas and pollers, which did not fit.
        failing_relays: the databases that it cannot relay, by their names in its log.
        run_count: the number of runs that it is executing and that the caller may read.
        runs: the 20 of those whose functions have been running longest, in that order.
    """

    id: int
    name: str | None
    identity: str | None
    host: str | None
    pid: int | None
    version: str | None
    concurrency: int | None
    last_seen: float
    silent: bool
    partial: bool
    sagas: list[str]
    pollers: list[WorkerPoller]
    omitted: int
    failing_relays: list[str]
    run_count: int
    runs: list[WorkerRun]


class Workers(TypedDict):
    """A page of workers.

    Attributes:
        incomplete: true if a listed run may be overdue without being marked so, because the node
            does not know when some runs last advanced.
    """

    workers: list[Worker]
    next: Next[int]
    incomplete: NotRequired[bool]
