"""Follow the README, the start, the guides and zh.md in order, in one folder, and twice."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.local.data.layout import free_port
from tests import debian
from tests.cluster.harness import CALM, run_in_process
from tests.project.reader import DOCS, Reader, code_blocks
from tests.project.runner import ROOT

README = "../README.md"
PAGES = re.findall(
    r'"((?:index|start/\w+|guides/[\w-]+)\.md)', (DOCS / "zensical.toml").read_text()
)
RUN_ELSEWHERE = {
    "start/install.md": "tests/project/test_first_use.py",
    "guides/examples.md": "tests/project/test_first_use.py",  # and test_shop.py
    "guides/fencing.md": "tests/contrib/test_fencing_guide.py",
    "guides/frameworks.md": "tests/contrib/test_frameworks.py",
    "guides/schedules.md": "tests/contrib/test_frameworks.py",
    "guides/transfers.md": "tests/contrib/test_transfers_guide.py",
    "guides/etcd.md": "tests/contrib/etcd/test_guide.py",
}
"""Pages that need other software → their test. Only the steps that manage the cluster run here."""
STEP = re.compile(r"^```(\w*)\n(.*?)^```|`(raftcoord local (?:up|down)[^`]*)`", re.M | re.S)
"""A block, or a command within a sentence that starts or stops the cluster."""
MANAGES = re.compile("raftcoord local (?!chaos)")
"""A command for the reader's cluster. A chaos run has its own."""
OWN_FILES = "echo 'import signal; signal.pause()' >worker.py; touch check.py"
SHORTCUTS = {
    "python3 -m tests": "",
    "pip install .": OWN_FILES,
    "python -m pytest": "python -m pytest -p raftcoord.testing.plugin",  # as pip would register it
    "python scheduler.py": "",
    "time.sleep(10)": "pass",
    "local chaos --check": "local chaos --seconds 1 --faults kill-leader --check",
    """raftcoord local chaos --copies 2 --check "python check.py" -- sh""": "sh -n",
    "--rounds 5": "--rounds 1 --kinds kill-leader --clients 1",
    "--seeds 1..10": "--seeds 1 --jobs 1",
}
"""Replacements for commands that other tests run in full, and for the reader's own files."""
STATELESS = re.compile(r"^(?:python3 -m chaos|raftcoord local chaos --check) .*", re.M)
"""Commands with a temporary cluster that read no earlier step's data. Each runs only once."""


class Tour:
    """A reader's folder and its cluster, from one page to the next."""

    def __init__(self, folder: Path) -> None:
        port = free_port(3)
        self._data = folder / ".cluster"
        self._data.mkdir()
        (self._data / "settings.toml").write_text(CALM)
        self._reader = Reader(folder, port)
        self._replacements = SHORTCUTS | {
            "local up": f"local up --port {port}",
            "cluster up": f"cluster up --port {port} --detach --data .cluster",
        }

    def follow(self, page: str) -> None:
        for language, block, command in STEP.findall((DOCS / page).read_text()):
            code = block or command
            if language != "mermaid" and (page not in RUN_ELSEWHERE or MANAGES.search(code)):
                output = self._reader.follow(language or "sh", self._adapt(code))
                is_program = language == "python" and not code.startswith("#")
                assert output or not (is_program and "print(" in code), f"no output from:\n{code}"
        wait_for(lambda: self.manage("status") == 0, "ready nodes")

    def _adapt(self, code: str) -> str:
        done = dict.fromkeys(STATELESS.findall(code), "")
        for old, new in self._replacements.items():
            code = code.replace(old, new)
        self._replacements = done | self._replacements
        return code

    def manage(self, command: str) -> int:
        return run_in_process(command, "--data", str(self._data)).returncode


@pytest.fixture
def tour(tmp_path: Path) -> Iterator[Tour]:
    debian.program(lambda: shutil.which("jq"), "jq", "jq")
    made = Tour(tmp_path)
    yield made
    made.manage("down")


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_pages_run_in_order_and_twice(tour: Tour, subtests: pytest.Subtests) -> None:
    for reading in (1, 2):
        for pages in ([README, *PAGES], ["zh.md"]):  # each begins by starting the cluster
            for page in pages:
                with subtests.test(page=page, reading=reading):
                    tour.follow(page)
            tour.manage("down")


@pytest.mark.parametrize(("page", "test"), RUN_ELSEWHERE.items())
def test_other_pages_have_a_test(page: str, test: str) -> None:
    assert code_blocks(page)
    assert page in (ROOT / test).read_text()


def test_navigation_has_every_guide() -> None:
    assert {*DOCS.glob("start/*.md"), *DOCS.glob("guides/*.md")} < {DOCS / page for page in PAGES}


def test_reader_notices_a_different_response_and_a_failed_command(tmp_path: Path) -> None:
    reader = Reader(tmp_path, 8080)
    reader.follow("sh", """echo '{"token":7,"status":409}'""")
    reader.follow("json", '{"token":1,"status":409}')
    for block in (("json", '{"token":7,"status":400}'), ("sh", "false | cat\ntrue")):
        with pytest.raises(AssertionError):
            reader.follow(*block)
