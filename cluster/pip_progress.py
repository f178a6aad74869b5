"""Parallel pip processes with one progress bar, and one sentence for a failure."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from cluster.environment import Pin, SetupError

SOURCE_ONLY = {"pysyncobj"}
"""Packages that publish no wheel, so that pip has to build them."""

_STEP = re.compile(r"^(?:Collecting|Processing|Installing collected|.*: finished) ", re.MULTILINE)
_NO_NETWORK = re.compile(
    r"NewConnectionError|name resolution|Network is unreachable|Connection refused"
    r"|ConnectTimeout|timed out|ProxyError|nodename nor servname|No route to host",
    re.IGNORECASE,
)


@dataclass
class PipJob:
    """Installation of `pins` into the staging folder `prefix` by one pip process."""

    pins: list[Pin]
    prefix: Path
    optional: bool
    failure: str = ""

    @property
    def log(self) -> Path:
        return self.prefix.with_suffix(".log")

    @property
    def steps(self) -> int:
        """Count pip's start, each download, four steps for each build, and unpacking."""
        # Unpacking and byte-compiling are silent, and count as one step per package.
        return 2 + sum(6 if pin.name in SOURCE_ONLY else 2 for pin in self.pins)

    def start(self, python: Path) -> subprocess.Popen[bytes]:
        # The pins list every package, so pip must not resolve dependencies.
        command = [
            *(str(python), "-m", "pip", "install", "--no-deps", "--no-input", "--retries", "2"),
            *("--disable-pip-version-check", "--progress-bar", "off", "--compile"),
            *("--ignore-installed", "--prefix", str(self.prefix)),
            *(["--only-binary=:all:"] if self.optional else []),
            *map(str, self.pins),
        ]
        settings = {
            "PYTHONUNBUFFERED": "1",
            # A user's setting must not send the packages elsewhere.
            "PIP_USER": "0",
            "PIP_REQUIRE_VIRTUALENV": "0",
            # Compile only the modules of setuptools that a build imports.
            "PIP_COMPILE": "0",
            "PYTHONDONTWRITEBYTECODE": "",
        }
        self.prefix.mkdir(parents=True)
        with self.log.open("wb") as log:
            return subprocess.Popen(
                command, stdout=log, stderr=log, env=os.environ | settings, close_fds=False
            )

    def progress(self, status: int | None) -> int:
        """Return the steps done, given pip's exit status. Raise if a required package failed."""
        output = self.log.read_text(encoding="utf-8", errors="replace")
        if status is None:
            return min(len(_STEP.findall(output)), self.steps)
        if status != 0:
            self.failure = _reason(output.splitlines()[-60:])
            if not self.optional:
                raise SetupError(self.failure)
        return self.steps


def run_jobs(python: Path, jobs: list[PipJob], bar: ProgressBar) -> None:
    """Run all jobs at once with the pip of `python`, or raise SetupError."""
    with ExitStack() as stack:
        running = []
        for job in jobs:
            pip = stack.enter_context(job.start(python))
            stack.callback(pip.kill)
            running.append((job, pip))
        while True:
            done = sum(job.progress(pip.poll()) for job, pip in running)
            if all(pip.returncode is not None for _, pip in running):
                return
            bar.show(min(99, 100 * done // sum(job.steps for job in jobs)))
            time.sleep(0.1)


def _reason(tail: list[str]) -> str:
    if any(_NO_NETWORK.search(line) for line in tail):
        return (
            "the package index cannot be reached; with a network (or an index or wheels that pip"
            " is configured for) start the same command again"
        )
    errors = [line for line in tail if line.startswith("ERROR:")]
    last = errors[-1].removeprefix("ERROR:").strip() if errors else "it gave no reason"
    return f"pip could not install the packages: {last}"


class ProgressBar:
    """Share done, on stderr: one updating line on a terminal, otherwise one line per quarter."""

    def __init__(self, packages: int) -> None:
        self.packages = packages
        self.live = sys.stderr.isatty()
        self.started_at = time.monotonic()
        self.quarter = -1

    def __enter__(self) -> ProgressBar:
        self.show(0)
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error is None:
            self.show(100)
        if self.live:
            sys.stderr.write("\n")

    def show(self, percent: int) -> None:
        title = f"installing {self.packages} package{'s' * (self.packages != 1)}"
        state = f"{percent:3}% {time.monotonic() - self.started_at:3.0f} s"
        if self.live:
            sys.stderr.write(f"\r{title} [{'#' * (percent // 5):-<20}] {state}")
        elif percent // 25 > self.quarter:
            self.quarter = percent // 25
            sys.stderr.write(f"{title} {state}\n")
        sys.stderr.flush()
