"""The code blocks of the manual, and a reader who follows them.

- A `python` block is a whole program. One that begins with a comment such as `# worker.py` is
  saved under that name instead, for a later block to run or import.
- An `sh` block runs in bash, with the variables and functions of the earlier ones.
- A `text` block has lines that the previous block must print. Its numbers stand for any number.
- A `json` block is all that the previous block prints, except for the values of `VARYING`.
"""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

from tests.project.runner import ROOT

DOCS = ROOT / "docs"
VARYING = re.compile(r'("(?:id|session|term|token|version|created|expires_in|held_for)":)[\d.]+')
SHELL = """
inherited=$(compgen -e)
set -aeu -o pipefail
. ./shell-state
. ./block
export -n $inherited
{ export -p; declare -f; } >shell-state
"""


def run_example(code: str, port: int, *flags: str, folder: Path = ROOT) -> list[str]:
    """Run an example in `folder` against the node at `port`, and return its output lines."""
    code = re.sub(r"localhost:808\d", f"localhost:{port}", code)
    done = subprocess.run(
        [sys.executable, *flags, "-c", code],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(ROOT), "RAFTCOORD_NODES": f"localhost:{port}"},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def blocks(page: str) -> list[str]:
    """Return all code blocks of a page."""
    return re.findall(r"^```\w+\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)


def examples(page: str) -> list[str]:
    """Return the Python code blocks of a page."""
    return re.findall(r"^```python\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)


def code_blocks(page: str) -> list[tuple[str, str]]:
    """Return the language and the text of each block, except for diagrams."""
    found = re.findall(r"^```(\w*)\n(.*?)^```", (DOCS / page).read_text(), re.M | re.S)
    return [(language, code) for language, code in found if language != "mermaid"]


def write_launcher(file: Path, *arguments: str) -> None:
    """Write a script that runs this interpreter with these arguments before its own."""
    file.write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, *arguments])} "$@"\n')
    file.chmod(0o755)


def on_ports(code: str, first: int) -> str:
    """Replace the default ports with those from `first` on."""
    return re.sub(r":808(\d)", lambda found: f":{first + int(found[1])}", code)


class Reader:
    """A shell in a folder, in which `python` and `raftcoord` are those of the checkout."""

    def __init__(self, folder: Path, port: int) -> None:
        self._folder, self._port, self._output = folder, port, ""
        (programs := folder / "bin").mkdir()
        write_launcher(programs / "python")
        write_launcher(programs / "python3")
        write_launcher(programs / "raftcoord", "-m", "raftcoord")
        (folder / "shell-state").touch()
        self._variables = {
            **os.environ,
            "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
            "RAFTCOORD_NODES": ",".join(f"127.0.0.1:{port + number}" for number in range(3)),
        }

    def follow(self, language: str, code: str) -> str:
        """Run, save or check a block. Return the output of the last block that ran."""
        code = on_ports(code, self._port)
        if language == "text":
            for line in code.splitlines():
                pattern = re.sub(r"\d+", r"\\d+", re.escape(line))
                assert re.search(pattern, self._output), f"no {line!r} in:\n{self._output}"
        elif language == "json":
            shown, real = (VARYING.sub(r"\1", text).split() for text in (code, self._output))
            assert shown == real, f"the page shows:\n{code}but the responses are:\n{self._output}"
        elif named := re.match(r"# (\w+\.py)\n", code):
            (self._folder / named[1]).write_text(code)
        else:
            (self._folder / "block").write_text(code)
            done = subprocess.run(
                {"python": ["python", "block"], "sh": ["bash", "-c", SHELL]}[language],
                cwd=self._folder,
                env=self._variables,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=240,
            )
            assert done.returncode == 0, f"{code}\n{done.stdout}\n{done.stderr}"
            self._output = done.stdout
        return self._output
