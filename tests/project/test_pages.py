"""The first page does what it says, and all pages make a site without a broken link."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.harness import LocalCluster
from tests.contrib.environment import Environment
from tests.house.runner import ROOT


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    made = LocalCluster(tmp_path, fake=False)
    yield made
    made.close()


def test_the_first_page_from_its_begin_to_its_end(cluster: LocalCluster) -> None:
    page, said = (ROOT / "docs" / "index.md").read_text(), ""
    data = f"--data {cluster.folder}"
    for language, written in re.findall(r"^```(\w+)\n(.*?)^```", page, re.M | re.S):
        code = re.sub(r":808(\d)", lambda port: f":{cluster.port + int(port[1])}", written)
        code = code.replace("cluster up", f"cluster up --port {cluster.port}")
        code = re.sub(r"(python3 -m cluster .*)", rf"\1 {data}", code)
        command = ["bash", "-uc"] if language == "sh" else [sys.executable, "-c"]
        done = subprocess.run(
            [*command, code],
            cwd=ROOT,
            env=cluster.environment,
            capture_output=True,
            text=True,
            timeout=300,
        )
        # `status` ends with 1 while a node is down.
        assert done.returncode == 0 or language == "sh", done.stderr
        said += done.stdout
    for words in (
        "3 of 3 nodes are ready",
        "nobody else is here; my token is 1",
        '"holders":[{"owner":"me"',
        "sent from here, and from nowhere else",
        "this process leads",
        "user:7 belongs to cache-",
        "stopped the cluster",
    ):
        assert words in said, said


def test_each_attack_on_the_page_is_a_test() -> None:
    page = (ROOT / "docs" / "security.md").read_text()
    _, _, attacks = page.partition("\n| attack |")
    named = re.findall(r"`(\w+/test_\w+\.py)(?:::(\w+))?`", page)
    assert len(named) == attacks.count("\n| ")
    for file, test in named:
        text = (ROOT / "tests" / file).read_text()
        assert f"def {test}(" in text or not test, f"{file}::{test}"


@pytest.mark.slow
def test_the_pages_are_a_site(tmp_path: Path) -> None:
    environment = Environment(tmp_path / "environment")
    environment.pip("install", f"{environment.wheel}[docs]")
    site = tmp_path / "site"
    build = ["build", "--strict", "-f", ROOT / "docs/site/mkdocs.yml", "-d", site]
    done = subprocess.run(
        [environment.folder / "bin" / "mkdocs", *build], capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stderr
    pages = [path.stem for path in (ROOT / "docs").glob("*.md")]
    routes = (site / "reference" / "index.html").read_text()
    assert all(path in routes for path in ("/v1/locks/{name}/acquire", "hold_at_least"))
    assert {page for page in pages if page != "index"} <= {path.name for path in site.iterdir()}
