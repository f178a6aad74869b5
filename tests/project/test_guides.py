"""Run every code block of the front page, the start and the guides, as a reader would.

Each page gets a new local cluster and an empty folder. Its blocks run in order:

- A `python` block is a whole program. One that begins with a comment such as `# worker.py` is
  saved under that name instead, for a later block to run or import.
- An `sh` block runs in bash.
- A `text` block has lines that the previous block must print. Its numbers stand for any number.
"""

import os
import re
import shlex
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.cluster.harness import LocalCluster
from tests.project.runner import ROOT

DOCS = ROOT / "docs"
PAGES = sorted(
    page.relative_to(DOCS).as_posix()
    for pattern in ("index.md", "start/*.md", "guides/*.md")
    for page in DOCS.glob(pattern)
)
RUN_ELSEWHERE = {
    "start/quickstart.md": "tests/project/test_pages.py",
    "start/install.md": "tests/project/test_first_use.py",
    "guides/examples.md": "tests/project/test_examples.py",
    "guides/frameworks.md": "tests/contrib/test_frameworks.py",
    "guides/schedules.md": "tests/contrib/test_frameworks.py",
    "guides/postgresql.md": "tests/contrib/test_postgres.py",
    "guides/etcd.md": "tests/contrib/etcd/test_guide.py",
}
"""Pages that need other software or manage their cluster → the test that runs their blocks."""
MAX_WORDS = 12_000


def code_blocks(page: str) -> list[tuple[str, str]]:
    """Return the language and the text of each block, except for diagrams."""
    found = re.findall(r"^```(\w*)\n(.*?)^```", (DOCS / page).read_text(), re.M | re.S)
    return [(language, code) for language, code in found if language != "mermaid"]


class Reader:
    """A shell in a folder, in which `python` and `raftcoord` are those of the checkout."""

    def __init__(self, folder: Path, port: int) -> None:
        self._folder, self._port, self._output = folder, port, ""
        (programs := folder / "bin").mkdir()
        for name, arguments in (("python", ""), ("raftcoord", "-m raftcoord")):
            script = f'#!/bin/sh\nexec {shlex.quote(sys.executable)} {arguments} "$@"\n'
            (programs / name).write_text(script)
            (programs / name).chmod(0o755)
        self._variables = {
            **os.environ,
            "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
            "RAFTCOORD_NODES": ",".join(f"127.0.0.1:{port + number}" for number in range(3)),
        }

    def follow(self, language: str, code: str) -> None:
        code = re.sub(r":808(\d)", lambda found: f":{self._port + int(found[1])}", code)
        if language == "text":
            for line in code.splitlines():
                assert re.search(re.sub(r"\d+", r"\\d+", re.escape(line)), self._output), line
        elif named := re.match(r"# (\w+\.py)\n", code):
            (self._folder / named[1]).write_text(code)
        else:
            (self._folder / "block").write_text(code)
            done = subprocess.run(
                {"python": ["python", "block"], "sh": ["bash", "-eu", "block"]}[language],
                cwd=self._folder,
                env=self._variables,
                capture_output=True,
                text=True,
                timeout=120,
            )
            assert done.returncode == 0, f"{code}\n{done.stdout}\n{done.stderr}"
            self._output = done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    "page", [page for page in PAGES if page not in RUN_ELSEWHERE and code_blocks(page)]
)
def test_blocks_run(page: str, tmp_path: Path) -> None:
    with closing(LocalCluster(tmp_path, fake=False)) as cluster:
        cluster.up(*["--callbacks"] * ("--callbacks" in (DOCS / page).read_text()))
        (tmp_path / ".cluster").symlink_to(cluster.folder)
        reader = Reader(tmp_path, cluster.port)
        for block in code_blocks(page):
            reader.follow(*block)


@pytest.mark.parametrize(("page", "test"), RUN_ELSEWHERE.items())
def test_other_pages_have_a_test(page: str, test: str) -> None:
    assert page in PAGES
    assert page in (ROOT / test).read_text()


def test_start_and_guides_are_short() -> None:
    assert sum(len((DOCS / page).read_text().split()) for page in PAGES) <= MAX_WORDS
