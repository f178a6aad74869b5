"""A node's memory limit: where it is read, and when it is a warning or a problem."""

import subprocess
import sys
from pathlib import Path

import pytest

from cluster.environment import ROOT
from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord.commands import SetBudget
from raftcoord.local.data.layout import free_port
from raftcoord.server.operations.health.memory_limit import (
    MIB,
    Limit,
    memory_needed,
    read_limit,
)
from tests.cluster.own_nodes import request
from tests.server.harness import in_loop, served
from tests.server.operations.memory_limit_helpers import checked
from tests.server.operations.stuck_sagas import apply

V1 = "memory/{}memory.limit_in_bytes"


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        ("0::/", {"memory.max": "500"}, 500),
        ("0::/", {"memory.max": "max"}, None),
        ("0::/a/b:c", {"a/memory.max": "400", "a/b:c/memory.max": "max"}, 400),
        ("0::/a/b", {"a/memory.max": "400", "a/b/memory.max": "300", "c/memory.max": "1"}, 300),
        ("4:memory:/a\n0::/", {V1.format(""): "9223372036854771712", V1.format("a/"): "200"}, 200),
        ("4:memory:/", {V1.format(""): "9223372036854771712"}, None),
        ("5:cpu:/x\n4:memory:/docker/abc", {V1.format(""): "100"}, 100),
        ("", {}, None),
    ],
)
def test_the_tightest_cgroup_limit_counts(
    tmp_path: Path, groups: str, files: dict[str, str], expected: int | None, monkeypatch
) -> None:
    monkeypatch.setattr("resource.getrlimit", lambda kind: (-1, -1))
    texts = {f"sys/fs/cgroup/{name}": f"{text}\n" for name, text in files.items()}
    found = limit_in(tmp_path, {"proc/self/cgroup": groups, **texts})
    assert found == (expected and Limit(expected, "cgroup"))


@pytest.mark.parametrize(
    ("high", "maximum", "expected"),
    [
        ("max", "max", Limit(2_048, "RAM")),
        ("2049", "4096", Limit(2_048, "RAM")),
        ("2047", "max", Limit(2_047, "cgroup's memory.high")),
        ("2047", "2046", Limit(2_046, "cgroup")),
    ],
)
def test_the_ram_and_memory_high_are_limits(
    tmp_path: Path, high: str, maximum: str, expected: Limit
) -> None:
    files = {
        "proc/meminfo": "MemTotal:    2 kB\nSwapTotal:   9 kB\nHugePages_Total:   0\n",
        "proc/self/cgroup": "0::/system.slice/raftcoord.service",
        "sys/fs/cgroup/system.slice/memory.high": high,
        "sys/fs/cgroup/system.slice/raftcoord.service/memory.max": maximum,
    }
    assert limit_in(tmp_path, files) == expected


def limit_in(root: Path, files: dict[str, str]) -> Limit | None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return read_limit(root)


@pytest.mark.parametrize(
    ("limit", "budget", "used", "warnings", "problems"),
    [
        (8_192, 1_024, 1_024, 0, 0),
        (512, 1_024, 1, 1, 0),
        (96, 1_024, 1, 1, 0),
        (512, 1_024, 200, 1, 1),
        (96, 1_024, 30, 1, 1),
        (512, 0, 1, 0, 0),
        (512, 0, 200, 0, 1),
    ],
)
@in_loop
async def test_a_small_limit_is_a_problem_only_when_the_state_nears_it(
    limit: int, budget: int, used: int, warnings: int, problems: int
) -> None:
    async with served() as server:
        memory = checked(server, limit, budget, used)
        assert (len(memory.warnings()), len(memory.problems())) == (warnings, problems)


@in_loop
async def test_a_history_above_its_default_counts_like_the_budget() -> None:
    async with served() as server:
        memory = checked(server, 512, 128, 1)
        assert memory.warnings() == []
        apply(server, SetBudget({"history": 116 * MIB}))
        [warning] = memory.warnings()
        assert "the budget of 128 MiB (with --history 116MiB) needs 812 MiB" in warning.text


@in_loop
async def test_an_unlimited_history_is_a_problem_when_it_nears_the_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with served() as server:
        memory = checked(server, 512, 128, 1)
        apply(server, SetBudget({"history": 0}))
        assert memory.warnings() + memory.problems() == []
        monkeypatch.setattr("raftcoord.machine.keys.history.History.size", 216 * MIB)
        [problem] = memory.problems()
        assert "the state has grown to 201 MiB" in problem.text


@in_loop
async def test_each_change_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    async with served() as server:
        memory = checked(server, memory_needed(100 * MIB) // MIB + 1, 100, 1)
        for budget, used, lines in ((100, 1, 0), (200, 1, 1), (200, 2, 1), (200, 150, 2)):
            apply(server, SetBudget({"memory": budget * MIB}))
            server.machine._store.bytes = used * MIB
            memory.check(memory.limit)
            assert len(caplog.messages) == lines
        assert "but the budget of 200 MiB needs" in caplog.messages[0]
        assert "n1 can run out of memory" in caplog.messages[1]


def limited(option: str, *arguments: str) -> list[str]:
    """Return a command that runs Python with a ulimit of 1,500 MiB."""
    script = f'ulimit {option} {1_500 << 10} && PYTHONPATH="$0" exec "$@"'
    return ["sh", "-c", script, str(ROOT), sys.executable, *arguments]


@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not enforce these limits")
@pytest.mark.parametrize("option", ["-v", "-d"])
def test_a_node_warns_of_its_ulimit_and_serves(tmp_path: Path, option: str) -> None:
    port, log = free_port(1), tmp_path / "log"
    command = limited(option, "-m", "raftcoord", "serve", "--dev", f"--port={port}")
    text = f"the memory limit of dev is 1500 MiB (ulimit {option}), but the budget of 1024 MiB"
    with log.open("wb") as output, subprocess.Popen(command, cwd=tmp_path, stderr=output) as node:
        try:
            wait_for(lambda: text in log.read_text(), "the warning")
            view = request(port, "/v1/cluster")[1]
            assert (text in view["warnings"][0], view["problems"]) == (True, [])
        finally:
            node.kill()


@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not enforce these limits")
@pytest.mark.parametrize(
    "fault",
    [
        "Machine.apply_slice = lambda *_: bytearray(2 << 30)",
        "Process.start = lambda *_: bytearray(2 << 30)",
        "Process.start = lambda *_: (threading.stack_size(2 << 30), threading.Thread().start())",
    ],
)
def test_a_lack_of_memory_is_named_at_the_exit(tmp_path: Path, fault: str) -> None:
    program = (
        "from raftcoord.cli import main; from raftcoord.server.process import Machine, Process;"
        f" import threading; {fault}; main()"
    )
    command = limited("-v", "-c", program, "serve", "--dev", f"--port={free_port(1)}")
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode != 0
    assert "the node is out of memory" in done.stderr.splitlines()[-1], done.stderr
