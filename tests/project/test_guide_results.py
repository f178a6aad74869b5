"""Check the results of the guides' programs, where `test_guides` accepts any number."""

from collections.abc import Callable, Iterator

import pytest

from raftcoord.testing import MemoryCluster
from tests.project.reader import examples, run_example

pytestmark = pytest.mark.usefixtures("patient_connecting")


@pytest.fixture
def cluster() -> Iterator[MemoryCluster]:
    with MemoryCluster() as opened:
        yield opened


@pytest.fixture
def port(cluster: MemoryCluster) -> int:
    return int(cluster.address.rpartition(":")[2])


def run_guide(name: str, port: int) -> list[str]:
    return run_example("\n".join(examples(f"docs/guides/{name}.md")), port)


def test_key_examples_read_what_they_wrote(port: int) -> None:
    expected = ["{'burst': 20, 'rate': 5}", "rate 9", "['web/10.0.0.1']", "imported 300 rows"]
    assert run_guide("keys", port) == [*expected, "['jobs/done/7', 'jobs/todo/7']"]


def ship(cluster: MemoryCluster, while_shipping: Callable[[], None] = lambda: None) -> list[str]:
    """Run the example of the guide to errors with short time limits, and return its output."""
    printed: list[str] = []

    def record(line: str) -> None:
        printed.append(line)
        if line == "shipping":
            while_shipping()

    (program,) = examples("docs/guides/errors.md")
    program = program.replace('Client("localhost:8080")', "cluster.client(retry_timeout=0.1)")
    exec(program.replace("wait=5", "wait=0"), {"cluster": cluster, "print": record})
    return printed


def test_errors_example_reports_a_busy_lock(cluster: MemoryCluster) -> None:
    with cluster.client() as other, other.lock("orders/42"):
        assert ship(cluster) == ["the lock is busy; the block did not run"]


def test_errors_example_reports_a_lost_lock(cluster: MemoryCluster) -> None:
    expected = ["shipping", "the block ran, but another holder may have overlapped"]
    assert ship(cluster, while_shipping=cluster.end_sessions) == expected


@pytest.mark.slow
def test_errors_example_reports_an_outage_before_the_block(cluster: MemoryCluster) -> None:
    cluster.stop_leading()
    expected = "the cluster is unreachable; the block did not start, or a call inside it failed"
    assert ship(cluster) == [expected]


@pytest.mark.slow
def test_errors_example_succeeds_if_only_the_release_fails(cluster: MemoryCluster) -> None:
    assert ship(cluster, while_shipping=cluster.stop_leading) == ["shipping"]
