"""Which exceptions of its function end `election.run`, and which lead to the next term."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from raftcoord.client import AsyncClient, Client, GuardFailed, LockLost, Unavailable, leases
from raftcoord.client.transport import nodes
from tests.client.harness import WAIT_TIMEOUT, AsyncDriver, Driver, InspectedCluster, drive
from tests.client.proxy import FaultyProxy


def depose(driver: Driver) -> None:
    driver.request_as_operator("DELETE", "/v1/elections/e")


async def guarded_write(driver: Driver, term: Any) -> None:
    depose(driver)
    await driver.call(driver.client.keys.put("a", 1, guards=term))


async def proclamation(driver: Driver, term: Any) -> None:
    depose(driver)
    await driver.call(term.proclaim(1))


async def proclamation_without_session(driver: Driver, term: Any) -> None:
    driver.cluster.do(lambda server: server.node.advance(601_000))
    await driver.call(term.proclaim(1))


async def guarded_write_in_task_group(driver: Driver, term: Any) -> None:
    try:
        await guarded_write(driver, term)
    except GuardFailed as error:
        raise ExceptionGroup("tasks", [error]) from None


async def outage(driver: Driver, term: Any) -> None:
    raise Unavailable("no node answers")


async def other_guard(driver: Driver, term: Any) -> None:
    await driver.call(driver.client.keys.put("a", 1, guards={"lock": "other", "token": 1}))


async def bug_after_loss(driver: Driver, term: Any) -> None:
    depose(driver)
    raise ValueError


async def count_terms(driver: Driver, first_term: Any) -> int:
    """Run an election whose function returns at once, except in the first term."""
    terms = []

    async def work(term: Any) -> int:
        terms.append(term)
        if len(terms) == 1:
            await first_term(driver, term)
        return len(terms)

    function = work if isinstance(driver, AsyncDriver) else lambda term: drive(work(term))
    return await driver.call(driver.client.election("e").run(function, ttl=600))


@pytest.mark.parametrize(
    "first_term",
    [
        guarded_write,
        proclamation,
        proclamation_without_session,
        guarded_write_in_task_group,
        outage,
    ],
)
def test_the_function_runs_in_the_next_term(
    driver: Driver, first_term: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(driver: Driver) -> None:
        assert await count_terms(driver, first_term) == 2
        assert "of election e has ended" in caplog.text

    driver.run(scenario)


@pytest.mark.parametrize(
    ("first_term", "error"), [(other_guard, GuardFailed), (bug_after_loss, ValueError)]
)
def test_another_error_ends_the_run(driver: Driver, first_term: Any, error: type) -> None:
    async def scenario(driver: Driver) -> None:
        with pytest.raises(error):
            await count_terms(driver, first_term)

    driver.run(scenario)


def test_a_failed_guard_suffices_if_the_resignation_gets_no_response(
    cluster: InspectedCluster,
) -> None:
    def work(term: Any) -> None:
        terms.append(term)
        if len(terms) == 1:
            other._core.request("DELETE", "/v1/elections/e")
            proxy.fail_first("error page")
            client.keys.put("a", 1, guards=term)

    terms: list[Any] = []
    with cluster.client() as other, FaultyProxy(cluster.address) as proxy:
        with Client(proxy.address) as client:
            client.election("e").run(work, ttl=600)
    assert len(terms) == 2


def test_the_only_candidate_does_not_wait_behind_its_lost_term(
    cluster: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "CHECK_INTERVAL", 0.01)
    monkeypatch.setattr(leases, "RETRY_DELAY", 0.01)
    with cluster.client() as client:
        election = client.election("e")
        term = election.lead(ttl=600).acquire()
        request, closings = client._core.connection.request, []

        async def failing(method: str, *args: Any, **options: Any) -> Any:
            if method == "DELETE" and len(closings) < 3:
                closings.append(args)
                raise Unavailable("no node answers")
            return await request(method, *args, **options)

        monkeypatch.setattr(client._core.connection, "request", failing)
        term._held.lease.end("no renewal was answered")
        assert election.lead(ttl=600).acquire(wait=WAIT_TIMEOUT).token > term.token


def test_a_block_reports_its_expired_term_rather_than_the_outage(
    cluster: InspectedCluster,
) -> None:
    with FaultyProxy(cluster.address) as proxy, Client(proxy.address) as client:
        term = client.election("e").lead(ttl=600).acquire()
        client._core.connection.retry_timeout = 0.05
        proxy.fail_writes("unsent")
        with pytest.raises(LockLost), term:
            term._held.lease.deadline = 0.0  # the background thread has not noticed it yet
        proxy.work()


def test_a_candidate_that_outlasts_an_outage_delays_no_other_call(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main(cluster: InspectedCluster, rival: Client) -> None:
        async with AsyncClient(cluster.address) as client:
            with rival.election("e").lead():
                candidate = asyncio.ensure_future(client.election("e").lead(ttl=600).acquire())
                await AsyncDriver(cluster).until(lambda: rival.election("e").state()["queue"])
                connection = client._binding.connection
                monkeypatch.setattr(connection.nodes, "_open", refuse)
                monkeypatch.setattr(connection, "retry_timeout", 0.05)
                monkeypatch.setattr(nodes, "CONNECT_TIMEOUT", 0.05)
                cluster.hang_up()
                await AsyncDriver(cluster).until(connection.nodes._connecting.locked)
                with pytest.raises(Unavailable):
                    await asyncio.wait_for(client.keys.get("a"), WAIT_TIMEOUT)
                monkeypatch.undo()
                candidate.cancel()
                await asyncio.wait([candidate])

    async def refuse(*_: object) -> None:
        raise ConnectionRefusedError

    with InspectedCluster() as cluster, cluster.client() as rival:
        asyncio.run(main(cluster, rival))
