"""Jobs that share a pool's thread are separate holders, even if a lock outlives its job."""

from __future__ import annotations

import asyncio
import contextvars
import queue
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from multiprocessing.pool import ThreadPool
from typing import Any

import pytest

from raftcoord.client import Client, LockTimeout, Misused
from raftcoord.errors import AlreadyHeld, NotHolder
from tests.client.harness import WAIT_TIMEOUT, InspectedCluster

Run = Callable[[Callable[[], Any]], Any]
"""Runs a job in a pool and returns its result."""


@pytest.fixture(params=["executor", "to_thread", "multiprocessing"])
def run(request: pytest.FixtureRequest) -> Iterator[Run]:
    """Provide a pool with a single thread."""
    if request.param == "multiprocessing":
        with ThreadPool(1) as pool:
            yield pool.apply
    elif request.param == "executor":
        with ThreadPoolExecutor(1) as executor:
            yield lambda job: executor.submit(job).result()
    else:
        with asyncio.Runner() as runner:
            runner.get_loop().set_default_executor(ThreadPoolExecutor(1))
            yield lambda job: runner.run(asyncio.to_thread(job))


def in_new_pool(job: Callable[[], Any]) -> Any:
    with ThreadPoolExecutor(1) as executor:
        return executor.submit(job).result()


def in_new_thread(job: Callable[[], Any]) -> None:
    thread = threading.Thread(target=job)
    thread.start()
    thread.join()


@contextmanager
def with_block(lock: Any) -> Iterator[Any]:
    with lock as grant:
        yield grant


@contextmanager
def with_exit_stack(lock: Any) -> Iterator[Any]:
    with ExitStack() as stack:
        yield stack.enter_context(lock)


@contextmanager
def with_release(lock: Any) -> Iterator[Any]:
    grant = lock.acquire()
    try:
        yield grant
    finally:
        lock.release()


def leave(manager: Any) -> Callable[[], Any]:
    return partial(manager.__exit__, None, None, None)


@pytest.mark.parametrize("reentrant", [False, True])
def test_requests_on_one_thread_take_turns(client: Client, run: Run, reentrant: bool) -> None:
    new = partial(client.lock, "a", wait=0, reentrant=reentrant)
    shared = new()
    for dependency in (with_block, with_exit_stack, with_release, lambda lock: lock):
        for lock_of_request in (new, lambda: shared):
            first = dependency(lock_of_request())
            token = run(first.__enter__).token
            with pytest.raises(LockTimeout):
                run(dependency(lock_of_request()).__enter__)
            in_new_pool(leave(first))
            second = dependency(lock_of_request())
            assert run(second.__enter__).token > token
            run(leave(second))


@pytest.mark.parametrize("kind", ["election", "semaphore", "several", "decorator"])
def test_all_kinds_of_locks_take_turns(client: Client, kind: str) -> None:
    lock = {
        "election": client.election("a").lead(wait=0),
        "semaphore": client.lock("a", limit=3, permits=2, reentrant=True, wait=0),
        "several": client.lock("a", "b", wait=0),
        "decorator": client.lock("a", reentrant=True),
    }[kind]
    second = with_block(lock).__enter__
    if kind == "decorator":
        second = client.synchronized("a", reentrant=True, wait=0)(lambda: None)
    with ThreadPoolExecutor(1) as pool:
        first = with_block(lock)
        pool.submit(first.__enter__).result()
        assert isinstance(pool.submit(second).exception(), LockTimeout)
        pool.submit(leave(first)).result()


@pytest.mark.parametrize("dependency", [with_block, with_release])
def test_each_request_releases_its_own_grant_of_a_shared_object(
    cluster: InspectedCluster, client: Client, run: Run, dependency: Any
) -> None:
    lock = client.lock("a", mode="shared")
    first, second = dependency(lock), dependency(lock)
    run(first.__enter__)
    kept = run(second.__enter__)
    assert not run(lock.owned)
    with pytest.raises(NotHolder):
        run(lock.release)
    run(leave(first))
    assert cluster.holders("a") == [kept.owner]
    run(leave(second))


def test_nested_calls_of_one_job_reenter(client: Client, run: Run) -> None:
    lock = client.lock("a", reentrant=True, wait=0)
    decorated = client.synchronized("a", reentrant=True, wait=0)(lambda: lock.token)

    def job() -> None:
        with with_block(lock) as outer, with_block(lock), ExitStack() as stack:
            for _ in range(2):
                assert stack.enter_context(with_block(lock)).token == outer.token
            assert decorated() == contextvars.copy_context().run(decorated) == outer.token
            with pytest.raises(AlreadyHeld, match="its own thread or task"):
                client.lock("a").acquire()

    run(job)
    in_new_thread(job)
    job()


def test_generators_that_one_caller_advances_reenter(client: Client, run: Run) -> None:
    tokens: list[tuple[int, ...]] = []

    def rows() -> Iterator[int]:
        with client.lock("a", reentrant=True, wait=0) as grant:
            yield grant.token

    def job() -> None:
        tokens.extend(zip(rows(), rows(), strict=True))

    run(job)
    in_new_thread(job)
    assert [first == second for first, second in tokens] == [True, True]


def test_a_generator_keeps_its_lock_when_another_job_resumes_it(client: Client, run: Run) -> None:
    lock = client.lock("a", reentrant=True, wait=0)

    def stream() -> Iterator[int | None]:
        with lock:
            for _ in range(3):
                with lock:
                    token = lock.token
                yield token

    chunks = stream()
    token = run(partial(next, chunks))
    assert run(lock.try_lock) is None
    assert in_new_pool(lambda: next(chunks)) == token
    assert run(partial(list, chunks)) == [token]
    assert not lock.locked()


def test_one_job_may_acquire_and_another_release(client: Client, run: Run) -> None:
    lock = client.lock("a", reentrant=True, wait=0)
    grant = run(lock.acquire)
    assert run(lock.try_lock) is None
    assert run(lambda: lock.token) == grant.token
    assert not lock.owned()
    with pytest.raises(NotHolder, match=r"use grant\.release"):
        in_new_pool(lock.release)
    assert run(lock.release)
    assert in_new_pool(run(lock.acquire).release)


def test_a_job_whose_acquire_failed_releases_nothing(client: Client, run: Run) -> None:
    lock = client.lock("a", wait=0)
    grant = run(lock.acquire)

    def job() -> None:
        try:
            lock.acquire()
        finally:
            lock.release()

    with pytest.raises(NotHolder):
        run(job)
    grant.ensure_held()


def test_the_release_of_a_lost_grant_spares_its_successor(
    cluster: InspectedCluster, client: Client, run: Run
) -> None:
    for start in (run, in_new_pool):
        lock = client.lock("a")
        start(lock.acquire)
        cluster.end_sessions()
        successor = start(lock.acquire)
        assert not start(lock.release)
        assert successor.release()


def test_a_job_is_not_taken_for_one_whose_release_is_under_way(client: Client, run: Run) -> None:
    first = run(client.lock("a").acquire)
    first._mark_released()  # another thread has got this far
    assert run(client.lock("a").try_lock) is None


def test_a_thread_does_not_inherit_the_locks_of_its_reused_id(client: Client) -> None:
    lock = client.lock("a", reentrant=True, wait=0)
    grants: list[Any] = []
    for _ in range(5):
        in_new_thread(lambda: grants.append(lock.try_lock()))
    assert [grant is not None for grant in grants] == [True, False, False, False, False]


def test_a_worker_loop_of_the_program_is_refused(client: Client) -> None:
    jobs: queue.Queue[Any] = queue.Queue()
    outcomes: queue.Queue[Any] = queue.Queue()

    def work() -> None:
        while job := jobs.get():
            try:
                outcomes.put(job())
            except Misused as error:
                outcomes.put(error)

    first, second = (with_block(client.lock("a", reentrant=True)) for _ in range(2))
    for job in (first.__enter__, second.__enter__, leave(first), None):
        jobs.put(job)
    in_new_thread(work)
    outcomes.get(timeout=WAIT_TIMEOUT)
    assert outcomes.get(timeout=WAIT_TIMEOUT).fields["reason"] == "shared-thread"
    assert not client.lock("a").locked()
