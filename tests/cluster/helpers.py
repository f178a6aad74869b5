"""Addresses and roles of a local cluster's nodes, and operator commands against them."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

from click.testing import CliRunner

from raftcoord.cli import main
from tests.cluster.harness import LocalCluster


def backup(*words: str, code: int = 0) -> str:
    done = CliRunner().invoke(main, ["snapshot", *words], catch_exceptions=False)
    assert done.exit_code == code, done.stderr
    assert code == 0 or done.stderr.count("\n") == 1
    return done.stderr if code else done.stdout


def address(cluster: LocalCluster, number: int) -> str:
    return f"127.0.0.1:{cluster.port + number - 1}"


def command(cluster: LocalCluster, number: int, *words: str, code: int = 0) -> str:
    """Run `raftcoord cluster …` against one node."""
    done = CliRunner().invoke(main, ["cluster", *words, "--nodes", address(cluster, number)])
    assert done.exit_code == code, done.output
    return done.output


def shown(cluster: LocalCluster, number: int = 1, code: int = 0) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(command(cluster, number, "show", "--json", code=code))
    return found


def roles(cluster: LocalCluster) -> list[int]:
    """Return the node numbers, the leader first."""
    leader = int(shown(cluster)["leader"].removeprefix("n"))
    return [leader, *sorted({1, 2, 3} - {leader})]


BUILD = [sys.executable, str(Path(__file__).with_name("build_node.py"))]


def is_frozen(pid: int) -> bool:
    return "State:\tT" in Path(f"/proc/{pid}/status").read_text()
