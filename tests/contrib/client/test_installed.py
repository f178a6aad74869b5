"""The built wheel in an empty environment: strict type checkers, and tooz's own tests."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftcoord.client import Client
from tests.cluster.harness import LocalCluster, real_cluster, wait_for
from tests.contrib.harness.environment import Environment
from tests.project.runner import ROOT

pytestmark = pytest.mark.slow
TOOZ = ("tooz[etcd3gw,redis,memcached,ipc]", "testtools", "fixtures", "pytest")
"""The tests of tooz import its other drivers, so they need those extras."""
PASSED = 96
START = """
import sys, pytest
from tooz import coordination

with pytest.raises(coordination.ToozConnectionError):
    coordination.get_coordinator(sys.argv[1], b"worker-1").start()
"""


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Environment:
    """Provide a virtual environment with the wheel installed."""
    made = Environment(tmp_path_factory.mktemp("environment"))
    made.pip("install", str(made.wheel))
    return made


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with real_cluster(tmp_path) as made:
        yield made


def test_the_wheel_passes_strict_type_checkers(environment: Environment) -> None:
    environment.pip("install", "mypy", "basedpyright")
    program = (ROOT / "tests/contrib/client/typed.py").read_text()
    (environment.folder / "typed.py").write_text(program + 'client.lock("a", tll=3)\n')
    (environment.folder / "pyrightconfig.json").write_text('{"typeCheckingMode": "strict"}')
    wrong_line = str(program.count("\n") + 1)
    for checker in ("mypy", "--strict"), ("basedpyright", "--pythonpath", environment.python):
        output = environment.run("-m", *checker, "typed.py", code=1)
        assert set(re.findall(r"typed\.py:(\d+):", output)) == {wrong_line}, output


def test_tooz_works_behind_a_proxy_that_loses_responses(
    environment: Environment,
) -> None:
    environment.pip("install", *TOOZ)
    environment.run("-m", "tests.contrib.tooz.behind_proxy", PYTHONPATH=str(ROOT))


def test_tooz_reports_a_refused_connection(environment: Environment) -> None:
    environment.pip("install", *TOOZ)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"raftcoord://127.0.0.1:{closed.getsockname()[1]}?retry_timeout=1"
        environment.run("-c", START, url)


def test_the_tests_of_tooz_pass_while_the_leader_is_killed(
    environment: Environment, cluster: LocalCluster
) -> None:
    environment.pip("install", *TOOZ)
    nodes = ",".join(f"127.0.0.1:{cluster.port + number}" for number in range(3))
    with ThreadPoolExecutor() as threads, Client(nodes) as client:
        tests = threads.submit(
            environment.run,
            *("-m", "pytest", "-q", "-rsf", "-p", "no:cacheprovider", "--pyargs"),
            *("tooz.tests.test_coordination", "tooz.tests.test_partitioner"),
            *("-k", "not bad_host"),  # it would connect to a port that is not ours
            TOOZ_TEST_URL=f"raftcoord://{nodes}",
        )
        wait_for(lambda: client._core.request("GET", "/v1/rings").value["rings"], "a group", 180)
        cluster.run("kill", cluster.status()["leader"])
        output = tests.result()
    print(output)
    assert f"{PASSED} passed, 1 skipped" in output
