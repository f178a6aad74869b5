"""A reader who follows the pages of a manual in order, with a cluster of real nodes."""

import re
import shutil
from pathlib import Path

from cluster.harness.waiting import wait_for
from raftcoord.local.data.layout import free_port
from tests import debian
from tests.cluster.harness import CALM, run_in_process
from tests.project.reader import Reader

README = "../README.md"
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


def pages_of(docs: Path) -> list[str]:
    """Return the front page, the start and the guides, in the order of the navigation."""
    navigation = (docs / "zensical.toml").read_text()
    return re.findall(r'"((?:index|start/\w+|guides/[\w-]+)\.md)', navigation)


class Tour:
    """A reader's folder and its cluster, from one page of the manual in `docs` to the next."""

    def __init__(self, folder: Path, docs: Path) -> None:
        debian.program(lambda: shutil.which("jq"), "jq", "jq")
        port = free_port(3)
        self._docs = docs
        self._data = folder / ".cluster"
        self._data.mkdir()
        (self._data / "settings.toml").write_text(CALM)
        self._reader = Reader(folder, port)
        self._replacements = SHORTCUTS | {
            "local up": f"local up --port {port}",
            "cluster up": f"cluster up --port {port} --detach --data .cluster",
        }

    def follow(self, page: str) -> None:
        for language, block, command in STEP.findall((self._docs / page).read_text()):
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
