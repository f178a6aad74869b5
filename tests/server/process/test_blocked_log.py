"""A node whose stderr is a pipe that is not read."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from cluster.environment import ROOT
from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord.local.data.layout import free_port
from tests.cluster.own_nodes import download, request

PROGRAM = """
import logging, os, sys, threading, warnings
from raftcoord.consensus.environment import RealEnvironment
from raftcoord.server import process
from raftcoord.server.config.config import development
from raftcoord.server.operations.output import line_writer
from raftcoord.server.operations.output import stderr

async def serve(config, start):
    log = logging.getLogger("raftcoord.test")
{}

process._serve = serve
flags = {{"log.format": "json"}}
sys.exit(process.run(development("data", 8080, b"s" * 32, {{}}, flags), "init"))
"""
ENDINGS = {
    "RealEnvironment().stop('the reason', 70)": 70,
    "raise OSError(5, 'the reason')": 74,
    "raise KeyError('the reason')": 1,
}
BLOCKED = "the log of dev is blocked, so lines can be lost: check its reader or its disk"


class Pipe:
    """The stderr and stdout of a process."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._processes: list[subprocess.Popen[bytes]] = []
        self._seen = b""
        os.mkfifo(folder / "pipe")
        self._own_end = os.open(folder / "pipe", os.O_RDWR | os.O_NONBLOCK)

    def start(self, *arguments: str, flags: int = 0) -> subprocess.Popen[bytes]:
        end = os.open(self._folder / "pipe", os.O_WRONLY | flags)
        started = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=self._folder,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdout=end,
            stderr=end,
        )
        os.close(end)
        self._processes.append(started)
        return started

    def serve(self, *lines: str, flags: int = 0) -> subprocess.Popen[bytes]:
        """Start a node that runs these lines on its event loop instead of serving."""
        return self.start("-c", PROGRAM.format("\n".join(f"    {it}" for it in lines)), flags=flags)

    def fill(self) -> None:
        with suppress(BlockingIOError):
            while True:
                os.write(self._own_end, b"\n")

    def read(self) -> str:
        """Empty the pipe, and return all that it has carried."""
        with suppress(BlockingIOError):
            while True:
                self._seen += os.read(self._own_end, 1 << 20)
        return self._seen.decode()

    def close(self) -> None:
        for started in self._processes:
            started.kill()
            started.wait()
        os.close(self._own_end)


@pytest.fixture
def pipe(tmp_path: Path) -> Iterator[Pipe]:
    made = Pipe(tmp_path)
    yield made
    made.close()


def problems(port: int) -> list[str] | None:
    with suppress(OSError):
        found: list[str] = request(port, "/v1/cluster")[1]["problems"]
        return found
    return None


@pytest.mark.parametrize("level", ["info", "error"])
def test_a_node_serves_and_reports_its_blocked_log(pipe: Pipe, level: str) -> None:
    """At the level `error`, it has not a single line to write."""
    port = free_port(1)
    pipe.fill()
    node = pipe.start("-m", "raftcoord", "serve", "--dev", f"--port={port}", f"--log-level={level}")
    wait_for(lambda: problems(port) == [BLOCKED], "the problem")
    assert request(port, "/v1/locks/a/acquire", {"owner": "w", "ttl": 60})[0] == 200
    pipe.read()
    wait_for(lambda: problems(port) == [], "the end of the problem")
    assert ("listening at" in pipe.read()) == (level == "info")
    assert b'raftcoord_log_lines_total{state="dropped"} 0.0' in download(port, "/metrics")
    pipe.fill()
    node.send_signal(signal.SIGTERM)
    assert node.wait(PATIENCE) == 0


@pytest.mark.parametrize("ending", ENDINGS)
def test_no_kind_of_output_keeps_a_process_from_exiting(pipe: Pipe, ending: str) -> None:
    pipe.fill()
    node = pipe.serve(
        "line_writer.CLOSE_TIMEOUT = 0.1",
        "import atexit; atexit.register(lambda: print('late', file=sys.stderr))",
        "log.error('a line'); warnings.warn('a warning'); print('text', flush=True)",
        "thread = threading.Thread(target=lambda: 1 / 0); thread.start(); thread.join()",
        "if os.fork() == 0: log.error('a child'); os._exit(0)",
        "os.wait()",
        ending,
    )
    assert node.wait(PATIENCE) == ENDINGS[ending]


@pytest.mark.parametrize("ending", ENDINGS)
def test_the_last_lines_reach_a_working_stderr(pipe: Pipe, ending: str) -> None:
    """The last one does so even if the queue has no space for it."""
    node = pipe.serve(
        "for number in range(100): log.error('line %d', number)",
        "line_writer.MAX_BUFFER = 0",
        ending,
    )
    assert node.wait(PATIENCE) == ENDINGS[ending]
    assert pipe.read().index("line 99") < pipe.read().index("the reason")


@pytest.mark.parametrize("flags", [0, os.O_NONBLOCK])
def test_each_line_is_written_or_counted(pipe: Pipe, tmp_path: Path, flags: int) -> None:
    pipe.fill()
    node = pipe.serve(
        "line_writer.MAX_BUFFER, line_writer.CLOSE_TIMEOUT = 10_000, 60",
        "line_writer.BLOCKED_AFTER = 60",
        "for number in range(1_000): log.error('line')",
        "os.mkdir('logged')",
        flags=flags,
    )
    wait_for((tmp_path / "logged").exists, "the last line")
    wait_for(lambda: bool(pipe.read()) and node.poll() == 0, "the exit")
    lines = [json.loads(line) for line in pipe.read().splitlines() if line]
    dropped = sum(line.get("dropped", 0) for line in lines)
    assert dropped > 500
    written = sum(line["message"] == "line" for line in lines)
    assert dropped + written in (1_000, 1_001), "the last line is written even if it was dropped"
