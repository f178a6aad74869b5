"""Validation of durations, names and values in every function that takes them."""

from __future__ import annotations

import math
import uuid
from collections.abc import Callable
from datetime import date, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from weakref import ref

import pytest

from raftcoord.client import AsyncClient, Client, LockTimeout, Misused
from raftcoord.errors import Malformed
from tests.client.harness import Driver, InspectedCluster

Call = Callable[[Any, Any], Any]


def lead(client: Any, value: Any) -> Any:
    return client.election("d").lead(ttl=value)


DURATIONS: dict[str, Call] = {
    "ttl": lambda client, value: client.lock("d", ttl=value),
    "wait": lambda client, value: client.lock("d", wait=value),
    "blocking_timeout": lambda client, value: client.lock("d", blocking_timeout=value),
    "delay": lambda client, value: client.lock("d", delay=value),
    "hold_at_least": lambda client, value: client.lock(f"d{value!r}", hold_at_least=value),
    "max_hold": lambda client, value: client.lock("d", max_hold=value),
    "ttl of a leader": lead,
    "ttl of a transaction": lambda client, value: client.transaction(["p"], ttl=value),
    "ttl of a member": lambda client, value: client.ring("d").join("m", ttl=value),
    "timeout": lambda client, value: client.transaction(["p"], timeout=value),
    "retention": lambda client, value: client.transaction(["p"], retention=value),
    "retention of a slot": lambda client, value: client.once(
        "d", str(uuid.uuid4()), retention=value
    ),
}


async def use(driver: Driver, made: Any) -> None:
    """Enter and leave the result of a call, or await it."""
    if hasattr(made, "vote"):
        async with driver.inside(made) as transaction:
            await driver.call(transaction.rollback())
    elif hasattr(made, "__enter__") or hasattr(made, "__aenter__"):
        async with driver.inside(made):
            pass
    else:
        await driver.call(made)


def test_durations_accept_numbers_strings_and_timedeltas(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        for option, call in DURATIONS.items():
            for value in (10, "10", Decimal("10.0"), timedelta(seconds=10)):
                try:
                    await use(driver, call(driver.client, value))
                except Exception as error:
                    raise AssertionError(f"{option}={value!r}") from error
            for wrong in ("10s", math.nan, -1, True, b"10", 10**400, [10], date(2026, 1, 1)):
                with pytest.raises(Malformed, match=f"{option.split()[0]} is ") as refused:
                    await use(driver, call(driver.client, wrong))
                assert refused.value.fields["field"] == option.split()[0]

    driver.run(scenario, retry_timeout=timedelta(seconds=10))


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("value", [0, "soon", None, True, math.nan])
def test_an_invalid_retry_timeout_is_rejected(kind: Any, value: Any) -> None:
    with pytest.raises(Malformed, match="retry_timeout is") as raised:
        kind("localhost", retry_timeout=value)
    assert raised.value.fields["field"] == "retry_timeout"


@pytest.mark.parametrize(
    ("options", "seconds"),
    [({}, 10), ({"retry_timeout": 3}, 3), ({"retry_timeout": timedelta(seconds=4)}, 4)],
)
def test_retry_timeout_reaches_the_connection(options: dict[str, Any], seconds: float) -> None:
    cores = Client("localhost", **options)._core, AsyncClient("localhost", **options)._binding.core
    assert [core.connection.retry_timeout for core in cores] == [seconds, seconds]


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_an_unknown_option_of_a_client_is_rejected(kind: Any) -> None:
    with pytest.raises(TypeError, match="patience"):
        kind("localhost", patience=3)


def test_false_means_not_to_wait(cluster: InspectedCluster) -> None:
    with Client(cluster.address) as client, Client(cluster.address) as other, other.lock("a"):
        with pytest.raises(LockTimeout):
            client.lock("a").acquire(wait=False)
        with client.transaction(["a"]) as transaction:
            assert client.transaction_state(transaction.id, wait=False)["decision"] is None
            transaction.vote("a")


def test_transaction_state_waits_for_the_decision(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.transaction(["a"])) as transaction:

            async def decided() -> Any:
                state = driver.client.transaction_state(transaction.id, wait=timedelta(minutes=5))
                return (await driver.call(state))["decision"]

            waiting = driver.spawn(decided)
            await driver.call(transaction.vote("a"))
            await driver.call(transaction.commit())
            assert await driver.join(waiting) == "commit"

    driver.run(scenario)


NAMES: dict[str, Call] = {
    "name": lambda client, value: client.lock(value),
    "name of several": lambda client, value: client.lock("a", value),
    "name of a function's lock": lambda client, value: client.synchronized(value),
    "name of an election": lambda client, value: client.election(value),
    "name of a ring": lambda client, value: client.ring(value),
    "name of a slot": lambda client, value: client.once(value, "s"),
    "slot": lambda client, value: client.once("n", value),
    "member": lambda client, value: client.ring("r").join(value),
    "key": lambda client, value: client.ring("r").get(value),
    "key of many": lambda client, value: client.ring("r").get_many(["a", value]),
    "key of replicas": lambda client, value: client.ring("r").replicas(value),
    "participants": lambda client, value: client.transaction([value]),
    "prefix": lambda client, value: client.watch(value),
}


def test_names_must_be_strings(driver: Driver) -> None:
    wrong = (7, b"7", None, uuid.uuid4(), date(2026, 1, 1), "t\udce4glich")

    async def scenario(driver: Driver) -> None:
        async with driver.inside(driver.client.ring("r").join("m")):
            for what, call in NAMES.items():
                for value in wrong:
                    named = f"^{what.split()[0]} (must be a str, not|.* is not valid UTF-8)"
                    with pytest.raises(Malformed, match=named) as refused:
                        await use(driver, call(driver.client, value))
                    assert isinstance(refused.value, TypeError) != isinstance(value, str)
                    refused.value.detail.encode()

    driver.run(scenario)


def test_a_client_with_an_infinite_retry_timeout_can_be_closed(cluster: InspectedCluster) -> None:
    for retry_timeout in (math.inf, 1e300):
        with Client(cluster.address, retry_timeout=retry_timeout) as client, client.lock("a"):
            pass


VALUES: dict[str, Call] = {
    "meta": lambda client, value: client.lock("a", meta={"of": value}).acquire(),
    "value": lambda client, value: client.election("e").lead(value=value).acquire(),
    "address": lambda client, value: client.ring("r").join("m", address=value),
    "hash": lambda client, value: client.ring("r").configure(hash=value),
}


def test_values_that_json_cannot_hold_are_named(driver: Driver) -> None:
    async def scenario(driver: Driver) -> None:
        for option, call in VALUES.items():
            for value in (Path("a"), object(), 10**40, "\udce4"):
                with pytest.raises(Malformed, match=rf"^{option} cannot be sent as JSON"):
                    await use(driver, call(driver.client, value))
        async with driver.inside(driver.client.election("e").lead()) as term:
            with pytest.raises(Malformed, match=r"^value cannot be sent"):
                await driver.call(term.proclaim(object()))

    driver.run(scenario)


def test_ordinary_mistakes_are_explained(driver: Driver) -> None:
    calls: dict[str, Callable[[Any], Any]] = {
        r"lock\(\*names\)": lambda client: client.lock(["a", "b"]),
        r"wait=0": lambda client: client.lock("a").acquire(blocking=False),
        "reentrant is 'false'": lambda client: client.lock("a", reentrant="false"),
        "a guard must be a grant": lambda client: client.transaction(
            ["a"], guards=client.lock("a")
        ),
        "count must be an int": lambda client: client.ring("r").replicas("a", "2"),
        "transaction begins with": lambda client: client.transaction(["a"]).commit(),
    }

    async def scenario(driver: Driver) -> None:
        for named, call in calls.items():
            with pytest.raises((TypeError, Misused), match=named):
                await use(driver, call(driver.client))

    driver.run(scenario)


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"addresses": [("localhost", 8080)]}, "addresses must be a str, not tuple"),
        ({"addresses": b"localhost"}, "addresses must be host:port"),
        ({"credential": b"secret"}, "credential must be a str.*; not bytes"),
        ({"ca": False}, "ca must be the path"),
        ({"cert": ("a.pem", "a.key")}, "cert must be the path"),
    ],
)
def test_connection_options_of_the_wrong_type_are_rejected(
    options: dict[str, Any], named: str
) -> None:
    for kind in (Client, AsyncClient):
        with pytest.raises(TypeError, match=named) as refused:
            kind(**{"addresses": "https://localhost", **options})
        assert "secret" not in str(refused.value)


def test_the_option_cache_distinguishes_types(
    cluster: InspectedCluster,
) -> None:
    """Parsed options are cached, and 1 == True."""
    with Client(cluster.address) as client:
        client.lock("a", wait=1)
        with pytest.raises(TypeError, match="wait is True"):
            client.lock("a", wait=True)


def test_the_callback_of_a_lock_is_not_kept_alive(cluster: InspectedCluster) -> None:
    class Called:
        def __call__(self, grant: object) -> None:
            """Do nothing."""

    called = Called()
    known = ref(called)
    with Client(cluster.address) as client:
        client.lock("a", on_lost=called)
        del called
        assert known() is None
