"""The `with` block of a DistributedLock: its renewals, and its end in an outage.

`EXPIRE` is so long that only `World.advance` ends a lock.
"""

import gc
import os
import pickle
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client.extensions import request
from raftcoord.errors import Malformed, NotHolder, OutcomeUnknown
from raftcoord.server.handling.auth import Auth
from raftcoord.simple import DistributedLock
from raftcoord.simple.server import Server
from raftcoord.testing import MemoryCluster
from tests.client.harness import InspectedCluster
from tests.client.proxy import FaultyProxy
from tests.client.transport.helpers import begin

EXPIRE = 6_000


class World:
    """A cluster behind a proxy that forwards only /lock."""

    def __init__(self, cluster: MemoryCluster, proxy: FaultyProxy) -> None:
        self.cluster = cluster
        self.proxy = proxy
        self.skipped = 0.0
        self.restore()

    def lock(self) -> DistributedLock:
        return DistributedLock(f"http://{self.proxy.address}/lock", 5, "k", EXPIRE)

    def holders(self) -> list[Any]:
        return list(self.cluster.do(lambda server: server.machine.locks.get("k").holders))

    def advance(self, seconds: float) -> None:
        self.skipped += seconds
        self.cluster.advance(seconds)

    def wait_for_renewal(self) -> None:
        # The third request proves that the client has handled one that began after this call.
        wanted = len(self.proxy.requests) + 3
        wait_for(lambda: len(self.proxy.requests) >= wanted, "renewals")

    def force_release(self) -> None:
        with self.cluster.client() as client:
            request(client, "DELETE", "/v1/locks/k")

    def cut(self) -> None:
        self.proxy.plan = lambda method, path: "unsent"

    def restore(self) -> None:
        self.proxy.plan = lambda method, path: None if path == "/lock" else "unsent"


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    """Provide a world in which renewals come every 10 ms, and the main thread never sleeps."""
    monkeypatch.setattr("raftcoord.simple.blocks.RENEWALS_PER_EXPIRE", EXPIRE * 100)
    sleep = Server.sleep

    async def skip(server: Server, seconds: float) -> None:
        if threading.current_thread() is threading.main_thread():
            made.skipped += 1
        else:
            await sleep(server, seconds)

    with InspectedCluster() as cluster, FaultyProxy(cluster.address) as proxy:
        made = World(cluster, proxy)
        monkeypatch.setattr(Server, "now", lambda _: made.skipped)
        monkeypatch.setattr(Server, "sleep", skip)
        yield made
        made.restore()
        wait_for(has_no_threads, "the end of the lock's threads")


def has_no_threads() -> bool:
    names = {thread.name for thread in threading.enumerate()}
    return names.isdisjoint({"raftcoord-renew", "raftcoord-release"})


def outlast_expire(world: World) -> None:
    for _ in range(2):
        world.advance(0.7 * EXPIRE)
        world.wait_for_renewal()
    assert world.holders()


def test_a_block_outlasts_expire_without_a_credential(world: World, caplog: Any) -> None:
    auth = Auth(simple="nobody")  # as a node has by default
    world.cluster.do(lambda server: object.__setattr__(server.context, "auth", auth))
    with world.cluster.client(credential=begin(world.cluster)) as root:
        request(root, "PUT", "/v1/roles/k", {"rules": [{"verb": "write", "kind": "locks"}]})
        request(root, "PUT", "/v1/identities/nobody", {"roles": ["k"]})
    with world.lock():
        outlast_expire(world)
    assert not world.holders()
    wait_for(has_no_threads, "the end of the renewals")
    assert "renew" not in caplog.text
    assert "lost" not in caplog.text


def test_a_bare_acquire_is_not_renewed_even_after_a_block(world: World) -> None:
    with world.lock() as lock:
        pass
    lock.acquire()
    wait_for(has_no_threads, "the end of the renewals")
    world.advance(EXPIRE)
    assert not world.holders()


def test_a_block_renews_the_lock_that_it_acquires_again(world: World) -> None:
    with world.lock() as lock:
        lock.release()
        wait_for(has_no_threads, "the end of the renewals")
        lock.acquire()
        outlast_expire(world)
    assert not world.holders()


def test_failed_renewals_are_retried_and_logged_once_the_lock_is_at_risk(
    world: World, caplog: Any
) -> None:
    with world.lock():
        world.cut()
        world.wait_for_renewal()
        assert "cannot renew" not in caplog.text
        world.advance(0.6 * EXPIRE)
        world.wait_for_renewal()
        world.restore()
        world.wait_for_renewal()
        outlast_expire(world)
        assert caplog.text.count("cannot renew k") == 1


def test_an_old_node_is_named_as_the_cause(
    world: World, caplog: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Server.request

    async def send_to_old_node(server: Server, method: str, fields: Any, conflict: Any) -> Any:
        if "token" in fields:
            raise Malformed("token is not a query parameter of this route", field="token")
        return await send(server, method, fields, conflict)

    monkeypatch.setattr(Server, "request", send_to_old_node)
    with world.lock():
        world.advance(0.6 * EXPIRE)
        wait_for(lambda: "older than 0.9.0" in caplog.text, "the warning")


def test_a_failed_release_after_renewals_is_logged_and_retried(world: World, caplog: Any) -> None:
    with world.lock():
        outlast_expire(world)
        world.cut()
    assert "could not release k" in caplog.text
    assert world.holders()
    world.restore()
    wait_for(lambda: not world.holders(), "the release")


def test_an_expiry_during_the_release_is_no_loss(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Server.request

    async def send_late(server: Server, method: str, fields: Any, conflict: Any) -> Any:
        if fields["expire"] == "0":
            wait_for(has_no_threads, "the end of the renewals")
            world.advance(EXPIRE)
        return await send(server, method, fields, conflict)

    monkeypatch.setattr(Server, "request", send_late)
    with world.lock():
        pass


def test_a_forced_release_is_raised_before_a_renewal_shows_it(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftcoord.simple.blocks.RENEWALS_PER_EXPIRE", 1)
    with pytest.raises(NotHolder), world.lock():
        world.force_release()


def test_an_explicit_release_raises_in_an_outage(world: World) -> None:
    lock = world.lock()
    lock.acquire()
    world.cut()
    with pytest.raises(OutcomeUnknown):
        lock.release()


def expire_in_an_outage(world: World) -> None:
    world.cut()
    world.wait_for_renewal()
    world.advance(EXPIRE)


def expire_and_lose_the_first_release(world: World) -> None:
    expire_in_an_outage(world)
    world.restore()
    wait_for(has_no_threads, "the rejected renewal")
    world.proxy.fail_first("error page")


def lose_before_an_outage(world: World) -> None:
    world.force_release()
    wait_for(has_no_threads, "the rejected renewal")
    world.cut()


@pytest.mark.parametrize("own_error", [False, True])
@pytest.mark.parametrize(
    "lose", [expire_in_an_outage, expire_and_lose_the_first_release, lose_before_an_outage]
)
def test_a_loss_is_raised_despite_a_failed_release(
    world: World, caplog: Any, lose: Callable[[World], None], own_error: bool
) -> None:
    def work() -> None:
        with world.lock():
            lose(world)
            if own_error:
                raise KeyError

    with pytest.raises(KeyError if own_error else NotHolder):
        work()
    assert ("k was lost" in caplog.text) == (lose is not expire_in_an_outage)


def test_a_thread_that_lost_the_lock_leaves_the_next_thread_alone(world: World) -> None:
    lock = world.lock()
    with ThreadPoolExecutor(1) as other:
        lock.__enter__()
        world.force_release()
        other.submit(lock.__enter__).result()
        with pytest.raises(NotHolder):
            lock.__exit__(None, None, None)
        outlast_expire(world)
        other.submit(lock.__exit__, None, None, None).result()
    assert not world.holders()


@pytest.mark.parametrize("is_same_thread", [False, True])
def test_another_thread_ends_a_block_while_the_next_one_waits(
    world: World, is_same_thread: bool
) -> None:
    lock = world.lock()
    with ThreadPoolExecutor(1) as pool, ThreadPoolExecutor(1) as other:
        pool.submit(lock.__enter__).result()
        barriers = world.cluster.do(lambda server: server.node.barriers)
        second = (pool if is_same_thread else other).submit(lock.__enter__)
        wait_for(lambda: world.cluster.do(lambda it: it.node.barriers) > barriers, "a rejection")
        lock.__exit__(None, None, None)
        second.result()
        outlast_expire(world)
        lock.__exit__(None, None, None)
    lock.acquire()
    wait_for(has_no_threads, "the end of the renewals")


def test_another_thread_ends_a_block_during_the_slow_release_of_the_last(world: World) -> None:
    lock = world.lock()
    may_acquire = threading.Event()
    acquire, release = lock.acquire, lock.release

    def acquire_late() -> bool:
        vars(lock).pop("acquire")
        may_acquire.wait(30)
        return acquire()

    def release_slowly() -> None:
        vars(lock).pop("release")
        release()
        may_acquire.set()
        overtaken.result()
        other.submit(lock.__exit__, None, None, None).result()

    vars(lock).update(acquire=acquire_late, release=release_slowly)
    with ThreadPoolExecutor(1) as pool, ThreadPoolExecutor(1) as other:
        overtaken = pool.submit(lock.__enter__)
        wait_for(lambda: "acquire" not in vars(lock), "the first block's wait")
        with lock:
            pass
    assert world.holders() == []


def test_a_dropped_block_is_not_renewed(world: World) -> None:
    ExitStack().enter_context(world.lock())
    gc.collect()
    wait_for(has_no_threads, "the end of the renewals")


def test_a_pickled_copy_is_the_same_holder_without_the_block(world: World) -> None:
    with pytest.raises(NotHolder), world.lock() as lock:
        (copy := pickle.loads(pickle.dumps(lock))).release()
    copy.acquire()
    wait_for(has_no_threads, "the end of the renewals")


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_does_not_renew_for_its_parents_block(world: World) -> None:
    with world.lock() as lock:
        if (child := os.fork()) == 0:
            status = 1
            try:
                lock.release()
                lock.acquire()
                status = int(not has_no_threads())
            finally:
                os._exit(status)
        assert os.waitpid(child, 0)[1] == 0
        world.force_release()
        lock.acquire()


def test_a_block_runs_if_no_thread_can_start(
    world: World, caplog: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr("raftcoord.simple.blocks._start", refuse)
    with world.lock():
        assert "cannot renew k" in caplog.text
        world.cut()
