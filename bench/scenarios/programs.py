"""The time for which a Python program or an operator waits for keys.

Each system has a cluster of its own here, so that the stored keys burden no other scenario. etcd
is used through grpcio and etcdctl, which has no import.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from time import perf_counter

import msgspec

from bench.errors import BenchError
from bench.load.keys import PREFIX
from bench.report.results import OURS, Sample
from bench.scenarios.keys import fill
from bench.scenarios.loads import Operation, with_etcd
from bench.scenarios.scenario import Case, Measure, Plan, Scenario
from bench.scenarios.traffic import latency
from bench.systems.nodes import HOST, System
from cluster.harness.nodes import RAFTCOORD
from raftcoord.client import Client

TIMEOUT = 300.0
"""Seconds for one command."""


def _address(cluster: System) -> str:
    return f"{HOST}:{cluster.settle().port}"


def _timed(command: list[str], cluster: System, given: bytes = b"") -> tuple[Sample, bytes]:
    """Run a command with this input. Return its milliseconds and its output. Raises BenchError."""
    begun = perf_counter()
    try:
        output = subprocess.check_output(
            command, input=given, stderr=subprocess.PIPE, cwd=cluster.source, timeout=TIMEOUT
        )
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
        raise BenchError(f"{error} {(error.stderr or b'').decode()[-600:]}") from error
    return Sample(1_000 * (perf_counter() - begun)), output


def _exported(cluster: System) -> tuple[Sample, bytes]:
    address = _address(cluster)
    if cluster.name == OURS:
        return _timed([*RAFTCOORD, "key", "export", PREFIX, "--nodes", address], cluster)
    if shutil.which("etcdctl") is None:
        raise BenchError("etcdctl is not installed: apt-get install etcd-client")
    command = ["etcdctl", f"--endpoints={address}", "get", PREFIX, "--prefix", "-w", "json"]
    return _timed(command, cluster)


def _expect(what: str, found: int, count: int) -> None:
    if found != count:
        raise BenchError(f"the {what} has {found:,} keys instead of {count:,}")


def export(count: int, cluster: System, number: int) -> Sample:
    """Time the command that writes all keys as JSON. Raises BenchError."""
    sample, output = _exported(cluster)
    entries = msgspec.json.decode(output)["keys" if cluster.name == OURS else "kvs"]
    _expect("export", len(entries), count)
    return sample


def import_again(count: int, cluster: System, number: int) -> Sample:
    """Export and delete all keys, and time their import. Raises BenchError."""
    _, output = _exported(cluster)
    address = _address(cluster)
    with Client(address) as client:
        client.keys.delete_prefix(PREFIX)
        sample, _ = _timed([*RAFTCOORD, "key", "import", "-", "--nodes", address], cluster, output)
        _expect("import", len(client.keys.list(PREFIX)), count)
    return sample


class Programs(Scenario):
    name = "programs"
    title = "time of a watch and a list from one Python thread, and of an export and an import"
    unit = "ms"
    more_is_better = False
    repeats = False

    def __init__(self) -> None:
        self._clusters: dict[System, System] = {}

    def cases(self, plan: Plan) -> Iterator[Case]:
        count = plan.keys // 10

        def case(label: str, measure: Measure, *systems: str) -> Case:
            in_own_cluster = partial(self._measure, measure, count)
            return Case(label, dict.fromkeys(systems, in_own_cluster), times=plan.repeat)

        watch = Operation("watch", 1, "all nodes", client=True, threads=True)
        listing = Operation("list", 1, client=True, threads=True, keys=count)
        yield case("a watch sees a put", partial(latency, plan, watch), *with_etcd(OURS))
        yield case(f"list {count:,} keys", partial(latency, plan, listing), *with_etcd(OURS))
        yield case(f"export {count:,} keys", partial(export, count), OURS, "etcd")
        yield case(f"import {count:,} keys", partial(import_again, count), OURS)

    def _measure(self, measure: Measure, count: int, system: System, number: int) -> Sample:
        cluster = self._clusters.get(system)
        if cluster is None:
            cluster = self._clusters[system] = type(system)(system.folder / self.name)
            cluster.source = system.source
            cluster.idle = system.idle
            cluster.start()
            fill(cluster, count)
        return measure(cluster, number)

    def own_systems(self) -> list[System]:
        return list(self._clusters.values())

    def close(self) -> None:
        while self._clusters:
            self._clusters.popitem()[1].stop()
