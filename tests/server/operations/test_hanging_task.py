"""Health reports a handoff that waits for a partition's task, and its advice leads to that task."""

from threading import Event

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import Partition
from raftcoord.client.extensions import request
from raftcoord.client.rings import tasks
from raftcoord.testing import MemoryCluster
from tests.server.operations.health_helpers import Clock


def test_hanging_task_is_reported_in_health_and_named_in_the_log(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tasks, "WARN_AFTER", 0.0)
    started, may_end = set(), Event()

    def hang(partition: Partition) -> None:
        started.add(partition.id)
        may_end.wait()

    with MemoryCluster() as cluster, cluster.client() as client:

        def problems() -> list[dict]:
            return request(client, "GET", "/v1/cluster").value["problem_records"]

        clock = cluster.do(Clock)
        ring = client.ring("tenants")
        ring.configure(partitions=["acme", "globex"], handoff=True)
        try:
            ring.join("stuck", run=hang)
            wait_for(lambda: len(started) == 2, "both tasks run")
            ring.join("next")
            clock.now += 60
            (problem,) = problems()
            assert (problem["code"], problem["subject"]["member"]) == ("handoff-overdue", "stuck")
            assert "the log of that process names it" in problem["text"]
            shares = request(client, "GET", "/v1/rings/tenants/shares").value
            (moving,) = shares["moving"]["partitions"]
            named = (
                f"member stuck of ring tenants still runs the task of partition {moving['id']!r}"
            )
            wait_for(lambda: named in caplog.text, "the log names the partition")
        finally:
            may_end.set()
        wait_for(lambda: not problems(), "the problem ends with the task")


def test_handoff_that_a_poller_owes_is_no_problem_of_the_cluster() -> None:
    with MemoryCluster() as cluster, cluster.client() as client:
        clock = cluster.do(Clock)
        for ring, meta in ("polled", {"poller": {"keys": 1}}), ("other", {"poller": "imap"}):
            client.ring(ring).configure(partitions=2, handoff=True)
            for member in "ab":
                session = request(client, "POST", "/v1/sessions", {"ttl": 600}).value["id"]
                body = {"session": session, "meta": meta}
                request(client, "PUT", f"/v1/rings/{ring}/members/{member}", body)
        clock.now += 60
        (problem,) = request(client, "GET", "/v1/cluster").value["problem_records"]
    assert problem["subject"]["ring"] == "other"
