"""Functions of all kinds under a lock: the body runs while the lock is held, or not at all."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any

import pytest

from raftcoord.client import AsyncClient, Client, LockTimeout
from raftcoord.errors import Malformed
from tests.client.harness import AsyncDriver, Driver, InspectedCluster

RAN = "its body ran"


def test_functions_of_all_kinds_run_under_the_lock(cluster: InspectedCluster) -> None:
    with Client(cluster.address) as client:
        deco = client.synchronized("{f_name}", wait=5)

        def held(name: str) -> bool:
            return len(cluster.holders(name)) == 1

        def plain(name: str = "plain") -> bool:
            return held(name)

        @functools.wraps(plain)
        def wrapper(*args: Any) -> bool:
            return plain(*args)

        class Job:
            def __call__(self) -> bool:
                return held("Job")

            @deco
            def method(self) -> bool:
                return held("method")

            @deco
            @classmethod
            def outside(cls) -> bool:
                return cls is Job and held("outside")

            @classmethod
            @deco
            def inside(cls) -> bool:
                return cls is Job and held("inside")

            @deco
            @staticmethod
            def static() -> bool:
                return held("static")

            def bound(self) -> bool:
                return held("bound")

        calls: list[Callable[[], object]] = [
            *(deco(plain), deco(functools.partial(plain, "plain")), deco(wrapper), deco(Job())),
            *(Job().method, Job.outside, Job().outside, Job.inside, Job.static, Job().static),
            *(deco(Job().bound), deco(functools.lru_cache(plain))),
        ]
        assert [call() for call in calls] == [True] * len(calls)


def test_coroutine_functions_of_all_kinds_run_under_the_lock(cluster: InspectedCluster) -> None:
    async def scenario() -> None:
        async with AsyncClient(cluster.address) as client:
            deco: Any = client.synchronized("{f_name}", wait=5)

            def held(name: str) -> bool:
                return len(cluster.holders(name)) == 1

            async def work(name: str = "work") -> bool:
                await asyncio.sleep(0)
                return held(name)

            @functools.wraps(work)
            def wrapper(*args: Any) -> Awaitable[bool]:
                return work(*args)

            class Job:
                async def __call__(self) -> bool:
                    return held("Job")

                @deco
                @classmethod
                async def of_class(cls) -> bool:
                    return cls is Job and held("of_class")

            calls = [
                *(deco(work), deco(functools.partial(work, "work")), deco(wrapper), deco(Job())),
                *(deco(functools.partial(wrapper, "work")), Job.of_class, Job().of_class),
            ]
            assert [await call() for call in calls] == [True] * len(calls)

    asyncio.run(scenario())


def generator() -> Iterator[str]:
    yield RAN


async def async_generator() -> AsyncIterator[str]:
    yield RAN


async def coroutine() -> None:
    pytest.fail(RAN)


def returns_coroutine() -> Any:
    return coroutine()


def returns_generator() -> Any:
    return generator()


def returns_async_generator() -> Any:
    return async_generator()


class Job:
    async def __call__(self) -> None:
        pytest.fail(RAN)


@pytest.mark.parametrize("refused", [generator, async_generator, property(generator), Job, "text"])
@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_bodies_that_no_lock_could_protect_are_refused(kind: Any, refused: Any) -> None:
    with pytest.raises(
        TypeError, match=r"its body would run without the lock|decorates a function"
    ):
        kind("localhost").synchronized("a")(refused)


@pytest.mark.parametrize(
    ("name", "named"),
    [
        (generator, r"needs a name .*\(\"generator\"\)"),
        ("a-{b", "unbalanced"),
        ("{}", "no parameter"),
    ],
)
def test_invalid_name_templates_are_rejected(name: Any, named: str) -> None:
    with pytest.raises(Malformed, match=named):
        Client("localhost").synchronized(name)(print)


def test_each_client_refuses_the_functions_of_the_other() -> None:
    for function in (coroutine, functools.partial(coroutine), Job()):
        with pytest.raises(TypeError, match=r"is a coroutine function; .* AsyncClient takes"):
            Client("localhost").synchronized("a")(function)
    for plain in (returns_coroutine, lambda: None):
        with pytest.raises(TypeError, match="is not a coroutine function"):
            AsyncClient("localhost").synchronized("a")(plain)


def test_a_body_that_would_run_after_the_call_does_not_run(cluster: InspectedCluster) -> None:
    deferred = {
        "coroutine": returns_coroutine,
        "generator": returns_generator,
        "async generator": returns_async_generator,
        "context manager": contextlib.contextmanager(generator),
    }
    with Client(cluster.address) as client:
        for kind, function in deferred.items():
            with pytest.raises(TypeError, match=f"returned an? {kind}"):
                client.synchronized("a")(function)()
            assert cluster.holders("a") == []
        made = client.synchronized("a")(lambda: (each for each in "ab"))()
        assert made is not None
        assert list(made) == ["a", "b"]


def test_leaders_and_callbacks_take_functions_that_the_client_can_run(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        client = driver.client
        wrong: Any = generator if isinstance(driver, AsyncDriver) else coroutine
        for option, call in {
            "work": lambda: client.election("e").run(wrong),
            "on_lost": lambda: client.lock("a", on_lost=wrong).acquire(),
            "on_revoked": lambda: client.ring("r").join("m", on_revoked=wrong),
            "on_change": lambda: client.ring("r").watch(wrong),
        }.items():
            with pytest.raises(TypeError, match=f"^{option}={wrong.__name__} is a"):
                await driver.call(call())
        if not isinstance(driver, AsyncDriver):
            with pytest.raises(TypeError, match="returned a coroutine"):
                client.election("e").run(lambda term: coroutine())
        assert await driver.call(client.election("e").run(lambda term: term.token)) > 0

    driver.run(scenario)


def test_if_locked_honours_an_explicit_wait(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        client, ran = driver.client, list[int]()

        def note() -> None:
            ran.append(1)

        async def note_later() -> None:
            note()

        work = note_later if isinstance(driver, AsyncDriver) else note
        patient = client.synchronized("a", if_locked="skip", wait=60)(work)
        hasty = client.synchronized("a", if_locked="raise")(work)
        async with driver.inside(client.lock("a")):

            async def refused() -> None:
                with pytest.raises(LockTimeout):
                    await driver.call(hasty())

            await driver.join(driver.spawn(refused))
            waiting = driver.spawn(lambda: driver.call(patient()))
            await driver.until(lambda: driver.cluster.queue("a") == 1)
        await driver.join(waiting)
        assert ran == [1]
        with pytest.raises(Malformed, match="ttl is 1; allowed"):
            client.synchronized("a", ttl=1)

    driver.run(scenario)
