"""Run the Python examples of the README and of the client pages against a real node."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftcoord.client import Client, LockLost
from raftcoord.errors import GuardFailed
from raftcoord.local.data.layout import free_port
from raftcoord.local.http import NoResponse, request
from raftcoord.testing import MemoryCluster
from tests.cli.workers import Worker, workers_in
from tests.cluster.harness import wait_for
from tests.project.reader import blocks, examples, run_example
from tests.project.runner import ROOT

LOCK, RING, SAGA = examples("README.md")


def test_readme_starts_with_the_install_cluster_and_test_commands() -> None:
    assert [block.strip() for block in blocks("README.md")[:3]] == [
        "pip install .",
        "python3 -m cluster up",
        "python3 -m tests",
    ]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """Start a development node and yield its port."""
    port = free_port(1)
    with subprocess.Popen(
        [sys.executable, "-m", "raftcoord", "serve", "--dev", f"--port={port}"],
        cwd=tmp_path_factory.mktemp("dev"),
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stderr=subprocess.DEVNULL,
    ) as process:
        try:
            wait_for(lambda: ready(port), "the node is ready")
            yield port
        finally:
            process.terminate()


def test_readme_lock_loses_no_update(node: int) -> None:
    with Client(f"127.0.0.1:{node}") as client, ThreadPoolExecutor() as pool:
        lock = client.lock("stock/bolt")
        with lock:
            outputs = pool.map(run_example, [LOCK] * 2, [node] * 2)
            wait_for(lambda: lock.contenders()["queue"] == 2, "both copies wait")
        left = sorted(line.rpartition("; ")[2] for (line,) in outputs)
    assert left == ["98 bolts left", "99 bolts left"]


def test_readme_lock_writes_nothing_once_it_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    with MemoryCluster() as cluster, cluster.client() as observer:

        def lose_lock_and_read(*_: object) -> int:
            cluster.end_sessions()
            return 100

        with monkeypatch.context() as patch:
            patch.setattr(type(observer.keys), "get", lose_lock_and_read)
            with pytest.raises((GuardFailed, LockLost)):
                exec(re.sub(r"localhost:8080[^\"]*", cluster.address, LOCK), {})
        assert observer.keys.get("stock/bolt") is None


@pytest.mark.slow
def test_readme_ring_divides_the_tenants_among_workers(tmp_path: Path) -> None:
    def polled(worker: Worker) -> set[str]:
        return set(re.findall(r"polling tenant (\d+)", worker.log()))

    # With ten keys, one start in 500 would leave a worker without any.
    (tmp_path / "tenants.py").write_text(RING.replace("range(10)", "range(100)"))
    with MemoryCluster() as cluster, workers_in(tmp_path, cluster.address) as start:
        first = start("tenants:pollers")
        wait_for(lambda: len(polled(first)) == 100, "the first worker polls every tenant")
        second = start("tenants:pollers")
        wait_for(lambda: polled(second), "the second worker has a share")
        first.stop()
        wait_for(lambda: len(polled(second)) == 100, "the second worker takes over")


def test_readme_saga_undoes_its_first_step(node: int) -> None:
    assert run_example(SAGA, node) == ["booked a room in Oslo", "cancelled the room"]


def speeds(page: str) -> list[tuple[str, str]]:
    """Return raftcoord's rate and the other system's from each row of a page's table of speed."""
    text = (ROOT / page).read_text(encoding="utf-8")
    return re.findall(r"\| ([\d,.]+) \| (?:etcd|Redis|DBOS): ([\d,.]+) \|", text)


def test_readme_quotes_the_measured_rates_and_one_that_we_lose() -> None:
    page = (ROOT / "docs/internals/performance.md").read_text()

    def rows(label: str) -> list[tuple[str, str]]:
        return re.findall(rf"\| {label} \| ([\d,.]+)~? \| ([\d,.]+)~? \|", page)

    # The first label is in two tables: beside etcd, and beside Redis.
    locks = "1 thread, new names", "64 tasks, new names"
    labels = *locks, "three steps, 150 at once", "checkout, 150 at once", "get, native"
    measured = [row for label in labels for row in rows(label)]
    assert speeds("README.md") == measured
    rates = [[float(cell.replace(",", "")) for cell in row] for row in measured]
    assert any(ours < theirs for ours, theirs in rates)


def test_chinese_page_quotes_the_rates_of_the_readme() -> None:
    assert speeds("docs/zh.md") == speeds("README.md")


def test_simple_example_needs_only_the_standard_library(node: int) -> None:
    (code,) = examples("docs/reference/simple.md")
    # -S hides site-packages.
    assert run_example(code, node, "-S")[1:] == ["lock acquired", "committed"]


def test_quick_start_pauses_while_it_holds_the_lock() -> None:
    with MemoryCluster() as cluster, cluster.client() as second:
        code = re.sub(r"localhost:808\d", cluster.address, examples("docs/start/quickstart.md")[0])
        seen = []

        def pause(seconds: float) -> None:
            seen.append((seconds, second.lock("orders/42").try_lock()))

        exec(code.replace("time.sleep", "pause"), {"pause": pause})
        assert seen == [(10, None)]


def test_client_examples_run(node: int) -> None:
    output = "\n".join(run_example("\n".join(examples("docs/reference/client.md")), node))
    for words in ("async lock acquired", "{'purpose': 'report'}", "granted"):
        assert words in output


def test_front_page_links_every_page() -> None:
    """GitHub shows no navigation."""
    docs = ROOT / "docs"
    linked = {docs / link for link in re.findall(r"\]\(([^)#]+)", (docs / "index.md").read_text())}
    parts = ("start", "guides", "operate", "reference", "internals")
    assert {page for part in parts for page in (docs / part).glob("*.md")} <= linked


def test_chinese_page_starts_and_installs_like_the_readme() -> None:
    """`test_guides` runs the page, but changes or skips these commands."""
    assert blocks("docs/zh.md")[:3] == blocks("README.md")[:3]


def test_chinese_page_states_as_many_guarantees_as_the_front_page() -> None:
    def sentences_per_item(page: str, heading: str, full_stop: str) -> list[int]:
        section = (ROOT / "docs" / page).read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
        items = re.findall(r"^- .*(?:\n  .*)*", section, re.M)
        return [item.count(full_stop) for item in items]

    chinese = sentences_per_item("zh.md", "一致性保证", "。")
    assert chinese == sentences_per_item("index.md", "Guarantees", ".")


def ready(port: int) -> bool:
    try:
        return asyncio.run(request(port, "GET", "/readyz")).status == 200
    except NoResponse:
        return False
