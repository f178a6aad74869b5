"""The built wheel in an empty environment: strict type checkers, and tooz's own tests."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.harness import LocalCluster, real_cluster
from tests.contrib.environment import Environment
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
    page = str(ROOT / "tests" / "contrib" / "typed.py")
    environment.run("-m", "mypy", "--strict", "--no-incremental", page)
    wrong = environment.folder / "wrong.py"
    wrong.write_text(Path(page).read_text() + 'client.lock("a", tll=3)\n')
    environment.run("-m", "mypy", "--strict", "--no-incremental", str(wrong), code=1)
    (environment.folder / "pyrightconfig.json").write_text('{"typeCheckingMode": "strict"}')
    for file, code in ((page, 0), (str(wrong), 1)):
        environment.run("-m", "basedpyright", "--pythonpath", environment.python, file, code=code)


def test_tooz_works_behind_a_proxy_that_loses_responses(
    environment: Environment,
) -> None:
    environment.pip("install", *TOOZ)
    environment.run("-m", "tests.contrib.behind_proxy", PYTHONPATH=str(ROOT))


def test_tooz_reports_a_refused_connection(environment: Environment) -> None:
    environment.pip("install", *TOOZ)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"raftcoord://127.0.0.1:{closed.getsockname()[1]}?retry_timeout=1"
        environment.run("-c", START, url)


@pytest.mark.parametrize("kills", [False, True], ids=["without faults", "while the leader dies"])
def test_the_tests_of_tooz_pass(
    environment: Environment, cluster: LocalCluster, *, kills: bool
) -> None:
    environment.pip("install", *TOOZ)
    nodes = ",".join(f"127.0.0.1:{cluster.port + number}" for number in range(3))
    killing = threading.Timer(10, lambda: cluster.run("kill", cluster.status()["leader"]))
    if kills:
        killing.start()
    output = environment.run(
        *("-m", "pytest", "-q", "-rsf", "-p", "no:cacheprovider", "--pyargs"),
        *("tooz.tests.test_coordination", "tooz.tests.test_partitioner"),
        *("-k", "not bad_host"),  # it would connect to a port that is not ours
        TOOZ_TEST_URL=f"raftcoord://{nodes}",
    )
    if kills:
        killing.join()
    print(output)
    assert f"{PASSED} passed, 1 skipped" in output
