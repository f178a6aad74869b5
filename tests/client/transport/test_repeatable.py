"""The caller declares which requests are repeatable; the names in a URL have no say."""

import pytest

from raftcoord.client import OutcomeUnknown, Unavailable
from raftcoord.client.transport.stream import NoResponse, Stream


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
def test_lost_response_to_a_write_is_an_unknown_outcome_for_any_name(driver, name):
    async def scenario(driver):
        with pytest.raises(OutcomeUnknown):
            await driver.call(driver.client.once("job", name))
        with pytest.raises(OutcomeUnknown):
            await driver.call(driver.client.ring(name).configure(handoff=True))

    driver.run(scenario, retry_timeout=0.3)


def test_lost_response_to_a_new_session_leaves_no_doubt_about_the_lock(driver):
    async def scenario(driver):
        with pytest.raises(Unavailable):
            await driver.call(driver.client.lock("a").try_lock())
        assert driver.cluster.holders("a") == []

    driver.run(scenario, retry_timeout=0.3)
