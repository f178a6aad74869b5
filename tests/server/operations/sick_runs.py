"""Runs with each problem, and workers, for the tests of the API, the CLI and the console."""

from typing import Any
from urllib.parse import quote

from raftcoord.client import Client
from raftcoord.client.extensions import request
from raftcoord.commands import BeginTransaction
from raftcoord.testing import MemoryCluster
from raftcoord.testing.server import InMemoryServer
from tests.server.operations.saga_runs import DAY, Run
from tests.server.operations.stuck_sagas import apply

TOO_LONG = 301
"""Seconds beyond the default of `health.max_step_age`."""


def sick_runs(cluster: MemoryCluster, client: Client) -> dict[str, Run]:
    """Begin runs whose own keys say what ails them. `fresh` is as old, but at a new step."""
    runs = {key: Run(client, key) for key in ("hung-1", "hung-2", "fresh")}
    runs["left"] = Run(client, "left", saga="shop/steps/refund/")
    for key in "hung-1", "hung-2", "fresh":
        runs[key].take()
    cluster.advance(TOO_LONG)
    runs["fresh"].succeed("a")
    runs["failing"] = Run(client, "failing")
    runs["failing"].fail("a")
    return runs


def load_snapshot(cluster: MemoryCluster, *, has_notes: bool) -> None:
    """Make the node continue from a snapshot of its state, with or without its notes on runs."""

    def load(server: InMemoryServer) -> None:
        server.node.append(b"")  # a snapshot has the time of its last entry
        if has_notes:
            server.machine.restore(list(server.machine.pack()))
        server.gateway.resync()

    cluster.do(load)


def begin_runs(cluster: MemoryCluster, saga: str, keys: range) -> None:
    """Begin many runs of a saga, faster than requests can."""

    def begin(server: InMemoryServer) -> None:
        for key in keys:
            run = BeginTransaction(
                ("a", "b"), 1000 * DAY, "auto", key=f"{saga}{key}", ask="in_order"
            )
            apply(server, run)

    cluster.do(begin)


class FakeWorker:
    """The sessions of a worker that never renews them.

    Args:
        sagas: those that it announces; None for a process without an announcement.
    """

    def __init__(
        self, client: Client, host: str, sagas: list[str] | None, *, owner: str = "", **more: Any
    ) -> None:
        self._client = client
        self._owner = owner or host
        meta = {"host": host, "pid": 1}
        if sagas is not None:
            worker = {"version": "9.9", "concurrency": 8, "clients": [self._owner], "pollers": []}
            self._open(meta | {"worker": worker | {"sagas": sagas} | more})
        self._session = self._open(meta)

    def _open(self, meta: dict[str, Any]) -> int:
        body = {"ttl": 1_000, "meta": meta}
        return request(self._client, "POST", "/v1/sessions", body).value["id"]

    def take(self, lock: str) -> None:
        body = {"owner": f"{self._owner}/1", "session": self._session}
        request(self._client, "POST", f"/v1/locks/{quote(lock, safe='')}/acquire", body)

    def poll(self, ring: str, **status: Any) -> None:
        member = quote(f"{self._owner}/2", safe="")
        body = {"session": self._session, "meta": {"poller": status}}
        request(self._client, "PUT", f"/v1/rings/{quote(ring, safe='')}/members/{member}", body)
