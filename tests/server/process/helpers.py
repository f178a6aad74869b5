"""A fixture that starts node processes, and a valid configuration file."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.own_nodes import NodeProcess

GOOD = """
[node]
id = "n1"
data = "n1"
[http]
port = 8080
[peers]
port = 18080
secret_file = "secret"
[cluster]
name = "local"
[cluster.members.n1]
peer = "127.0.0.1:18080"
http = "127.0.0.1:8080"
[cluster.members.n2]
peer = "127.0.0.1:18081"
http = "127.0.0.1:8081"
"""

PROCESS_TIMEOUT = 60.0


@pytest.fixture
def started(tmp_path: Path) -> Iterator[Any]:
    running: list[NodeProcess] = []

    def start(*arguments: str) -> NodeProcess:
        serving = NodeProcess(tmp_path, *arguments)
        running.append(serving)
        return serving

    yield start
    for serving in running:
        if serving.process.poll() is None:
            serving.process.kill()
        serving.process.wait()
