"""The local supervisor's polls of the leader."""

import re

from tests.cluster import load
from tests.cluster.harness import LocalCluster, wait_for
from tests.cluster.own_nodes import download


def requests_to(port: int, route: str) -> float:
    pattern = rf'raftcoord_request_seconds_count\{{.*route="{route}".*\}} (\S+)'
    return sum(map(float, re.findall(pattern, download(port, "/metrics").decode())))


def test_supervisor_only_probes_the_leader_and_still_reports_a_transfer(tmp_path) -> None:
    cluster = LocalCluster(tmp_path, fake=False)
    try:
        screen = cluster.up()
        number = load.number_of(cluster, "leader")
        port = cluster.port + number - 1

        def surplus() -> float:
            return requests_to(port, "/readyz") - requests_to(port, "/v1/status")

        before = surplus()
        wait_for(lambda: surplus() >= before + 4, "probes without status requests")

        successor, seen = f"n{number % 3 + 1}", len(screen.text)
        load.ask(port, "POST", "/v1/cluster/transfer", {"to": successor})
        wait_for(lambda: f"{successor} leads" in screen.text[seen:], "the report of the transfer")
    finally:
        cluster.close()
