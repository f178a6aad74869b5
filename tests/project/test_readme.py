"""What a newcomer types is in the README, first, and is what the build runs."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import sys
from collections.abc import Iterator

import pytest

from cluster.http import NoAnswer, request
from cluster.places import free_port
from tests.cluster.harness import wait_for
from tests.house.runner import ROOT


def test_the_first_two_commands_are_the_cluster_and_the_tests() -> None:
    blocks = re.findall(r"^```\w*\n(.*?)^```", (ROOT / "README.md").read_text(), re.M | re.S)
    assert [block.strip() for block in blocks[:2]] == [
        "python3 -m cluster up",
        "python3 -m tests",
    ]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """The port of a development node."""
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


def told_by(code: str, port: int, *flags: str) -> list[str]:
    """What a program prints that speaks to this node instead of those it names."""
    code = re.sub(r"localhost:808\d", f"localhost:{port}", code)
    done = subprocess.run(
        [sys.executable, *flags, "-c", code],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def blocks(page: str) -> list[str]:
    """All of its blocks."""
    return re.findall(r"^```\w+\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)


def examples(page: str) -> list[str]:
    """Its blocks of Python."""
    return re.findall(r"^```python\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)


def test_the_python_of_the_readme_runs_against_a_development_node(node: int) -> None:
    client, simple = examples("README.md")
    assert told_by(client, node) == [
        "nobody else is here; token 1",
        "this process, of all, makes the report",
        "this one leads",
    ]
    # -S: the three classes need nothing but the standard library.
    assert told_by(simple, node, "-S")[1:] == [
        "nobody else is here",
        "committed, whatever dies now",
    ]


def test_the_page_of_the_clients_runs_from_its_begin_to_its_end(node: int) -> None:
    said = "\n".join(told_by("\n".join(examples("docs/client.md")), node))
    for words in ("nor here; token", "{'purpose': 'report'}", "{'sent': 7}", "commit", "granted"):
        assert words in said


def test_the_chinese_page_says_the_same() -> None:
    """Its commands and programs are those of the README."""
    readme = blocks("README.md")
    for block in blocks("docs/zh.md"):
        assert any(block in known for known in readme), block


def ready(port: int) -> bool:
    try:
        return asyncio.run(request(port, "GET", "/readyz")).status == 200
    except NoAnswer:
        return False
