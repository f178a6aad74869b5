"""`raftcoord local chaos`. The test of its guide shows that it finds a lost update."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path

import pytest
from click.testing import CliRunner

from cluster.harness.waiting import wait_for
from raftcoord.cli import main
from raftcoord.local.chaos.leases import Lease, local_pid, read_leases
from raftcoord.local.chaos.process_tree import ProcessTree
from raftcoord.local.chaos.schedule import KINDS, schedule
from raftcoord.local.processes import descendants
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import Screen

Start = Callable[..., Screen]
HTTP_WORKER = """
import json, os, sys, time, urllib.request

def post(path, **body):
    url = os.environ["RAFTCOORD_NODES"].split(",")[0] + "/v1/" + path
    request = urllib.request.Request(url, json.dumps(body).encode())
    request.add_header("Content-Type", "application/json")
    return json.load(urllib.request.urlopen(request))

session = post("sessions", ttl=3, meta={"pid": int(sys.argv[1]) or os.getpid()})["id"]
while True:
    post(f"sessions/{session}/keepalive")
    try:
        post("locks/job/acquire", owner=str(os.getpid()), session=session)
    except OSError:
        pass
    time.sleep(0.4)
"""


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    screens: list[Screen] = []

    def start(*words: str) -> Screen:
        environment = {**os.environ, "TMPDIR": str(tmp_path), "RAFTCOORD_CA": "/missing"}
        screens.append(Screen("raftcoord", "local", "chaos", *words, environment=environment))
        return screens[-1]

    yield start
    for screen in screens:
        screen.process.kill()
        screen.end()


def is_frozen(pid: int) -> bool:
    return "State:\tT" in Path(f"/proc/{pid}/status").read_text()


def test_schedule_begins_with_every_kind_and_depends_on_the_seed() -> None:
    def steps(seed: int) -> list[tuple[str, float]]:
        return [(kind, rng.random()) for kind, rng in islice(schedule(KINDS, seed), 20)]

    assert steps(1) == steps(1) != steps(2)
    assert {kind for kind, _ in steps(1)[: len(KINDS)]} == set(KINDS)
    for only in KINDS:
        assert {kind for kind, _ in islice(schedule([only], 1), 3)} == {only}


@pytest.mark.parametrize("option", ["--faults=fire", "--seconds=nan", "--copies=0"])
def test_invalid_option_is_a_usage_error(option: str) -> None:
    done = CliRunner().invoke(main, ["local", "chaos", option, "--", "true"])
    assert done.exit_code == 64
    assert f"{option.partition('=')[2]!r} is not" in done.output


def test_session_of_another_host_names_no_process() -> None:
    assert local_pid({"host": socket.gethostname(), "pid": 7}) == 7
    assert local_pid({"host": f"not-{socket.gethostname()}", "pid": 7}) is None
    assert local_pid({"pid": [7]}) is None


def test_other_holder_of_a_semaphore_is_no_successor() -> None:
    frozen, other, new = (Lease("pool", token, None, 0, None) for token in (1, 2, 3))
    assert frozen.successor([frozen, other], [other]) is None
    assert frozen.successor([frozen, other], [other, new]) == new


def test_leases_include_elections_and_rings() -> None:
    with (
        MemoryCluster() as cluster,
        cluster.client() as client,
        client.election("boss").lead(),
        client.lock("job"),
        client.ring("shards").join("east"),
    ):
        leases = asyncio.run(read_leases(int(cluster.address.rpartition(":")[2])))
    subjects = ["job", "election boss", "a part of ring shards"]
    assert {lease.subject: lease.pid for lease in leases} == dict.fromkeys(subjects, os.getpid())


def test_daemon_is_frozen_and_killed_with_its_copy(tmp_path: Path) -> None:
    script = f"setsid sh -c ': > {tmp_path}/ready; exec sleep 60' &"
    tree = ProcessTree(["sh", "-c", script], os.environ, may_daemonize=True)
    try:
        wait_for(lambda: (tmp_path / "ready").exists() and len(tree.processes()) == 1, "a daemon")
        (daemon,) = tree.processes()
        tree.freeze()
        wait_for(lambda: is_frozen(daemon.pid), "the freeze")
    finally:
        tree.kill()
    assert not daemon.is_alive()


def test_program_that_cannot_start_is_exit_2(start: Start) -> None:
    screen = start("--check=true", "--copies=1", "--", "./missing")
    assert screen.end() == 2
    assert "| ./missing cannot be run" in screen.text
    assert "restarted copy 1" in screen.text


def test_every_fault_is_healed_before_the_check(start: Start) -> None:
    check = f"--check={sys.executable} -m raftcoord key put checked yes"
    faults = f"--faults={','.join(KINDS[1:])}"
    program = ["sleep", "100"]
    screen = start(check, faults, "--seconds=16", "--seed=0", "--copies=1", "--", *program)
    assert screen.end(90) == 0, screen.text
    for event in ("killed copy 1", "killed the leader", "froze the leader", "has no majority"):
        assert event in screen.text
    assert "no holder was ever overtaken" in screen.text


@pytest.mark.parametrize(
    ("check", "status", "message"),
    [("sleep 100", 1, "exceeded --check-timeout"), ("./missing", 2, "cannot be run")],
)
def test_check_without_a_result(start: Start, check: str, status: int, message: str) -> None:
    options = ["--seconds=1", "--faults=kill-copy", "--copies=1", "--check-timeout=3"]
    screen = start(*options, "--check", check, "--", "yes")
    assert screen.end() == status
    assert message in screen.text


def test_session_that_names_no_descendant_gets_a_random_copy(start: Start) -> None:
    bystander = ProcessTree(["sleep", "100"], os.environ)
    try:
        pid = wait_for(bystander.processes, "the bystander")[0].pid
        program = [sys.executable, "-c", HTTP_WORKER, str(pid)]
        screen = start("--faults=freeze-holder", "--copies=2", "--", *program)
        screen.shows("at random; it may hold job")
        assert not is_frozen(pid)
        screen.shows("another client got token", 60)
    finally:
        bystander.kill()


@pytest.mark.parametrize("names", ["SIGINT SIGINT SIGTERM SIGHUP", "SIGKILL"])
def test_signals_leave_no_frozen_child_behind(start: Start, tmp_path: Path, names: str) -> None:
    program = ["sh", "-c", 'setsid "$@"; :', "sh", sys.executable, "-c", HTTP_WORKER, "0"]
    screen = start("--faults=freeze-holder", "--copies=1", "--", *program)
    screen.shows("froze copy 1, which holds job with token 1")
    processes = descendants(screen.process.pid)
    assert sum(is_frozen(process.pid) for process in processes) == 2
    for name in names.split():
        screen.process.send_signal(signal.Signals[name])
    status = screen.end()
    wait_for(lambda: not any(process.is_alive() for process in processes), "the end of all")
    if names != "SIGKILL":
        assert (status, list(tmp_path.iterdir())) == (130, [])
