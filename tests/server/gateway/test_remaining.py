"""Responses that leave long after their entry was appended state what is left of the lease."""

import pytest

from tests.server.harness import in_loop, served
from tests.server.routes.etcd_helpers import Etcd

MINE = {"owner": "me", "ttl": 10}


def respond_late(server, milliseconds):
    """Let this much cluster time pass between each entry and its response."""
    server.gateway.clock_lag = lambda: milliseconds


@pytest.mark.parametrize(("delay", "left"), [(50, 10.0), (51, 9.949), (3_000, 7.0), (11_000, 0.0)])
@in_loop
async def test_late_response_states_the_remaining_time(delay, left):
    async with served() as server:
        respond_late(server, delay)
        responses = [
            await server.post("/v1/locks/a/acquire", MINE),
            await server.post("/v1/locks/a/refresh", {**MINE, "token": 1}),
            await server.post("/v1/locks:acquire", {**MINE, "names": ["b", "c"]}),
            await server.post("/v1/elections/e/campaign", MINE),
            await server.get("/lock?key=k&expire=10&value=v"),
            await server.post("/v1/sessions", {"ttl": 10}),
            await server.post("/v1/sessions/1/keepalive"),
        ]
        assert [one.json().get("expires_in") for one in responses] == [left] * len(responses)


@in_loop
async def test_late_rejection_states_the_remaining_time_of_the_callers_own_grant():
    async with served() as server:
        await server.post("/v1/locks/a/acquire", MINE)
        respond_late(server, 3_000)
        again = (await server.post("/v1/locks/a/acquire", {**MINE, "wait": 1})).json()
        assert (again["type"], again["grant"]["expires_in"]) == ("already-held", 7.0)


@pytest.mark.parametrize(("delay", "left"), [(0, "10"), (999, "10"), (1_000, "9"), (2_500, "8")])
@in_loop
async def test_late_etcd_response_states_the_remaining_whole_seconds(delay, left):
    async with served() as server:
        etcd = Etcd(server)
        respond_late(server, delay)
        granted = await etcd("lease/grant", TTL=10)
        kept = await etcd("lease/keepalive", ID=granted["ID"])
        assert (granted["TTL"], kept["result"]["TTL"]) == (left, left)
