"""A claim whose caller has gone leaves no run locked."""

import asyncio
import json
from typing import Any
from unittest.mock import patch

import msgspec
import pytest

from raftcoord.server.connections.server import HttpServer
from raftcoord.server.connections.stream import Stream
from raftcoord.server.flow.turn_queue import TurnQueue
from tests.server.connections.wire import Wire
from tests.server.saga_runs.helpers import CLAIM, Cluster, in_cluster, number_of

each_protocol = pytest.mark.parametrize("protocol", ["fast", "ordinary", "stream"])


class Caller:
    """A connection with one request."""

    def __init__(self, cluster: Cluster, protocol: str) -> None:
        server = cluster.server
        app = server.http_server.app
        server.http_server = HttpServer(app, limit=10, read_heads=protocol == "fast")
        self._cluster = cluster
        # The virtual loop collects the errors of callbacks itself.
        with patch.object(asyncio.get_running_loop(), "set_exception_handler"):
            self.wire = Wire(server)
        self._stream = Stream(app, TurnQueue(512), self.wire) if protocol == "stream" else None

    async def send(self, path: str, body: dict[str, Any]) -> None:
        if self._stream is None:
            data = json.dumps(body)
            head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(data)}"
            self.wire.send(f"{head}\r\n\r\n{data}".encode())
        else:
            await self._stream.receive(msgspec.msgpack.encode([[1, "POST", path, body]]))
        await self._cluster.sleep()

    async def disconnect(self) -> None:
        self.wire.closing = True
        self.wire.protocol.connection_lost(None)
        if self._stream is not None:
            self._stream.close()
        await self._cluster.sleep()


async def request_that_claims(cluster: Cluster, kind: str) -> tuple[str, dict[str, Any], int]:
    """Return the path and body of a request, and the run that it will lock."""
    number = await cluster.begin()
    if kind != "step":
        return CLAIM, cluster.holder(**({"id": number} if kind == "by id" else {"wait": 9})), number
    token = (await cluster.claim())["token"]
    body = cluster.holder(token=token, participant="a", vote="commit", next=True)
    return f"/v1/transactions/{number}/steps", body, await cluster.begin()


@each_protocol
@in_cluster()
async def test_disconnect_ends_the_wait(cluster: Cluster, protocol: str) -> None:
    caller = Caller(cluster, protocol)
    await caller.send(CLAIM, cluster.holder(wait=60))
    assert (cluster.due_runs.waiters, cluster.due_runs.places.used) == (1, 2)
    await caller.disconnect()
    assert (cluster.due_runs.waiters, cluster.due_runs.places.used) == (0, 1)
    await cluster.begin()
    await cluster.sleep()
    assert cluster.locked() == []


@each_protocol
@pytest.mark.parametrize("kind", ["claim", "by id", "step"])
@pytest.mark.parametrize("moment", ["before the commit", "before the write", "after the write"])
@in_cluster()
async def test_run_is_released_unless_its_response_was_written(
    cluster: Cluster, protocol: str, kind: str, moment: str
) -> None:
    path, body, number = await request_that_claims(cluster, kind)
    caller = Caller(cluster, protocol)
    cluster.node.hold()
    await caller.send(path, body)
    if moment == "before the commit":
        await caller.disconnect()
    caller.wire.closing = moment != "after the write"
    cluster.node.resume()
    await cluster.sleep()
    if moment != "before the commit":
        await caller.disconnect()
    assert cluster.locked() == [number] * (moment == "after the write")
    if moment != "after the write":
        assert number_of(await cluster.claim("next")) == number, "without a pause"
    if kind == "step":
        assert cluster.machine.transactions.get(number - 1).state == "finished"


@in_cluster()
async def test_run_that_was_chosen_for_a_cancelled_claim_goes_to_the_next(cluster: Cluster) -> None:
    queue = cluster.due_runs.queue(cluster.holder()["prefix"], None, "")
    first = asyncio.create_task(cluster.due_runs.wait(queue, cluster.session, 60, ""))
    second = await cluster.waiting()
    await cluster.begin(path="/v1/transactions")
    cluster.due_runs.skip(0.5)
    await asyncio.sleep(0)  # the queue hands the run to the first claim, which has not resumed yet
    first.cancel()
    assert await cluster.seconds_until(second) < 0.1


@pytest.mark.parametrize("kind", ["claim", "step"])
@in_cluster()
async def test_repeat_at_another_gateway_keeps_the_run(cluster: Cluster, kind: str) -> None:
    path, body, number = await request_that_claims(cluster, kind)
    caller = Caller(cluster, "stream")
    caller.wire.closing = True
    await caller.send(path, body)
    repeated = await cluster.post(path, body, at=1)
    assert number_of(repeated["next" if kind == "step" else "run"]) == number
    await caller.disconnect()
    assert cluster.locked() == [number]


@in_cluster()
async def test_abandoned_claim_of_unknown_outcome_is_cancelled(cluster: Cluster) -> None:
    path, body, _ = await request_that_claims(cluster, "claim")
    caller = Caller(cluster, "stream")
    cluster.node.faults.append("silent")
    await caller.send(path, body)
    assert cluster.locked()
    await caller.disconnect()
    await cluster.sleep(6)
    assert cluster.locked() == []


@pytest.mark.parametrize("kind", ["claim", "step"])
@in_cluster()
async def test_end_of_the_input_counts_as_a_disconnect(cluster: Cluster, kind: str) -> None:
    """A process that exits closes its connections without a reset."""
    path, body, _ = await request_that_claims(cluster, kind)
    caller = Caller(cluster, "fast")
    cluster.node.hold()
    await caller.send(path, body)
    if not caller.wire.protocol.eof_received():
        caller.wire.close()
    await cluster.sleep()
    cluster.node.resume()
    await cluster.sleep()
    assert cluster.locked() == []


@in_cluster()
async def test_abandoned_claims_are_no_deaths(cluster: Cluster) -> None:
    path, body, number = await request_that_claims(cluster, "by id")
    for _ in range(3):
        caller = Caller(cluster, "stream")
        caller.wire.closing = True
        await caller.send(path, body)
        await caller.disconnect()
    assert number_of(await cluster.claim()) == number
