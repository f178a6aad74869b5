"""The caller declares which requests are repeatable; the names in a URL have no say."""

import asyncio

import pytest

from raftcoord.client import OutcomeUnknown, Unavailable
from raftcoord.client.transport.cluster import ClusterConnection
from raftcoord.client.transport.stream import NoResponse, Stream
from raftcoord.errors import NoLeader


@pytest.fixture(autouse=True)
def lose_responses_to_writes(monkeypatch):
    send = Stream.request

    async def request(stream, method, *args, **options):
        response = await send(stream, method, *args, **options)
        if method != "GET":
            raise NoResponse("the response was lost", sent=True)
        return response

    monkeypatch.setattr(Stream, "request", request)


@pytest.mark.parametrize("name", ["build", "check", "lookup", "keepalive"])
@pytest.mark.usefixtures("patient_connecting")
def test_lost_response_to_a_write_is_an_unknown_outcome_for_any_name(driver, name):
    async def scenario(driver):
        with pytest.raises(OutcomeUnknown):
            await driver.call(driver.client.once("job", name))
        with pytest.raises(OutcomeUnknown):
            await driver.call(driver.client.ring(name).configure(handoff=True))

    driver.run(scenario, retry_timeout=0.3)


@pytest.mark.usefixtures("patient_connecting")
def test_lost_response_to_a_new_session_leaves_no_doubt_about_the_lock(driver):
    async def scenario(driver):
        with pytest.raises(Unavailable):
            await driver.call(driver.client.lock("a").try_lock())
        assert driver.cluster.holders("a") == []

    driver.run(scenario, retry_timeout=0.3)


def test_unknown_outcome_does_not_quote_the_rejection_of_a_later_attempt() -> None:
    async def give_up() -> Exception:
        connection = ClusterConnection(("http://127.0.0.1:1",), 60.0)
        return connection.final_error(NoLeader("nothing was executed"), unsure=True)

    message = str(asyncio.run(give_up()))
    assert message.endswith("it may have been executed: a later attempt failed with NoLeader")
