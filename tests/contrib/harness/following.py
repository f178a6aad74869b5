"""A running `raftcoord tx recover --follow`."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for

RUN_WITHOUT = """
import sys
sys.modules.update(dict.fromkeys(sys.argv.pop(1).split()))
from raftcoord.cli import main
main()
"""
"""The command line, in which the modules in the first argument cannot be imported."""


class Service:
    """The output of a running `tx recover --follow`."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self._process = process
        self._log = log

    def expect(self, text: str, count: int = 1) -> None:
        def has_printed() -> bool:
            assert self._process.poll() is None, self._log.read_text()
            return self._log.read_text().count(text) >= count

        wait_for(has_printed, f"{count} lines with {text}")


@contextmanager
def following(cluster: MemoryCluster, dsn: str, log: Path, *, without: str) -> Iterator[Service]:
    words = "tx", "recover", "--follow", "--json", "--nodes", cluster.address, "--dsn", dsn
    command = sys.executable, "-c", RUN_WITHOUT, without, *words
    with log.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as process:
        try:
            yield Service(process, log)
        finally:
            process.kill()
