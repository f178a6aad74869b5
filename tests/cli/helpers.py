"""Runners of `raftcoord` commands, scripted HTTP responses, and a sample configuration."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

import raftcoord.cli
from raftcoord.cli import main
from raftcoord.client import Client, Unavailable
from raftcoord.errors import RaftcoordError
from tests.client.harness import InspectedCluster


def run(*words: str, code: int = 0) -> str:
    """Run a command and return its output, including errors."""
    done = CliRunner().invoke(main, words)
    assert done.exit_code == code, (done.output, done.exception)
    return done.output


def respond_with(monkeypatch: pytest.MonkeyPatch, responses: dict[str, Any]) -> None:
    """Give each URL a response, an error, or a function that returns the response."""

    def read_node(url: str, path: str, **_: object) -> Any:
        response = responses.get(url, Unavailable("down"))
        if isinstance(response, RaftcoordError):
            raise response
        return response() if callable(response) else response

    monkeypatch.setattr("raftcoord.cli.cluster.asking.read_node", read_node)
    monkeypatch.setattr("raftcoord.cli.cluster.can_stop.INTERVAL", 0)


def init(folder: Path, *arguments: str) -> Any:
    return CliRunner().invoke(raftcoord.cli.main, ["certs", "init", str(folder), *arguments])


class Shell:
    """Runner of commands, with a client of the same cluster."""

    def __init__(self, address: str, client: Client) -> None:
        self.address = address
        self.client = client

    def __call__(self, *words: str, code: int = 0, stdin: bytes = b"", **variables: str) -> Result:
        environment = {"RAFTCOORD_NODES": self.address, "RAFTCOORD_LOCK": None, **variables}
        done = CliRunner().invoke(main, words, input=stdin, env=environment)
        assert done.exit_code == code, (done.output, done.exception)
        assert not isinstance(done.exception, Exception)
        return done

    def json(self, *words: str) -> Any:
        return json.loads(self(*words, "--json").stdout)


CONFIG = """\
[node]
id = "n1"
data = "n1"
[http]
port = {ports[0]}
[peers]
port = {ports[1]}
secret_file = "secret"
[cluster]
name = "orders"
[cluster.members]
n1 = {{ peer = "127.0.0.1:{ports[1]}", http = "127.0.0.1:{ports[0]}" }}
n2 = {{ peer = "127.0.0.1:{ports[2]}", http = "127.0.0.1:{ports[3]}" }}
n3 = {{ peer = "127.0.0.1:{ports[4]}", http = "127.0.0.1:{ports[5]}" }}
"""


def lines(output: str) -> list[str]:
    return [" ".join(line.split()) for line in output.splitlines()]


class Cli:
    """Runner of commands against one server."""

    def __init__(self, here: InspectedCluster) -> None:
        self.here = here

    def run(self, *words: str, code: int = 0) -> str:
        """Run a command and return its output, including errors."""
        done = CliRunner().invoke(main, [*words, "--nodes", self.here.address])
        assert done.exit_code == code, (done.output, done.exception)
        return done.output

    def json(self, *words: str) -> Any:
        """Run a command with --json and return the parsed output."""
        return json.loads(self.run(*words, "--json"))
