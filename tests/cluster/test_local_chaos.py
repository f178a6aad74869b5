"""`raftcoord local chaos`. The test of its guide shows that it finds a lost update."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import islice
from pathlib import Path
from threading import Thread

import pytest
from click.testing import CliRunner

from cluster.harness.waiting import wait_for
from raftcoord.cli import main
from raftcoord.client import Client, receive
from raftcoord.local.chaos.leases import Lease, has_issued_tokens, local_pid, read_leases
from raftcoord.local.chaos.process_tree import ProcessTree
from raftcoord.local.chaos.schedule import KINDS, schedule
from raftcoord.local.data.layout import free_port
from raftcoord.local.processes import descendants
from raftcoord.server.config.sections import KEYS
from raftcoord.testing import MemoryCluster
from tests.cluster.forking.supervisor import forking_prefix
from tests.cluster.harness import Screen
from tests.cluster.helpers import is_frozen

Start = Callable[..., Screen]
HTTP_WORKER = """
import contextlib, json, os, sys, threading, time, urllib.request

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
OWN_RIVAL = (
    HTTP_WORKER.partition("session =")[0]
    + """
holder, waiter = (post("sessions", ttl=ttl, meta={"pid": os.getpid()})["id"] for ttl in (2, 600))
post("locks/job/acquire", owner="holder", session=holder, wait=60)
wait = lambda: post("locks/job/acquire", owner="waiter", session=waiter, wait=300)
threading.Thread(target=wait).start()
while True:
    with contextlib.suppress(OSError):
        post(f"sessions/{holder}/keepalive")
    time.sleep(0.4)
"""
)
"""One process with a holder and a waiter, whose session outlasts the freeze."""
# It keeps writing, because a waiter can sit out an outage, and a failed release is only logged.
CALLER = """
import os, pathlib, sys, time
from raftcoord.client import Client, OutcomeUnknown, Unavailable

with Client() as client, client.lock(f"job/{os.getpid()}"):
    while True:
        try:
            client.keys.put("job", 1)
        except (OutcomeUnknown, Unavailable):
            pathlib.Path(sys.argv[1]).touch()
        time.sleep(0.2)
"""


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    screens: list[Screen] = []

    def start(*words: str, forks: bool = True) -> Screen:
        environment = {**os.environ, "TMPDIR": str(tmp_path), "RAFTCOORD_CA": "/missing"}
        prefix = forking_prefix() if forks else []
        screens.append(
            Screen(*prefix, "raftcoord", "local", "chaos", *words, environment=environment)
        )
        return screens[-1]

    yield start
    for screen in screens:
        screen.process.kill()
        screen.end()


def test_schedule_begins_with_every_kind_and_depends_on_the_seed() -> None:
    def steps(seed: int) -> list[tuple[str, float]]:
        return [(kind, rng.random()) for kind, rng in islice(schedule(KINDS, seed), 20)]

    assert steps(1) == steps(1) != steps(2)
    assert {kind for kind, _ in steps(1)[: len(KINDS)]} == set(KINDS)
    for only in KINDS:
        assert {kind for kind, _ in islice(schedule([only], 1), 3)} == {only}


@pytest.mark.parametrize(
    "option",
    [
        "--faults=fire",
        "--seconds=nan",
        "--copies=0",
        "--first-token=0",
        f"--first-token={KEYS['cluster.first_token'].high + 1}",
    ],
)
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


def test_a_released_lock_counts_as_taken() -> None:
    for locks in (0, 1):
        with MemoryCluster() as cluster, cluster.client() as client:
            for _ in range(locks):
                client.lock("job").acquire().release()
            port = int(cluster.address.rpartition(":")[2])
            assert asyncio.run(has_issued_tokens(port, first_token=1)) == bool(locks)
            assert asyncio.run(read_leases(port)) == []


def test_daemon_is_frozen_and_killed_with_its_copy(tmp_path: Path) -> None:
    script = f"setsid sh -c ': > {tmp_path}/ready; exec sleep 60' &"
    tree = ProcessTree(["sh", "-c", script], os.environ, may_daemonize=True)
    try:
        wait_for(lambda: (tmp_path / "ready").exists() and len(tree.processes()) == 1, "a daemon")
        (daemon,) = tree.processes()
        with tree.frozen():
            wait_for(lambda: is_frozen(daemon.pid), "the freeze")
            tree.kill()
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
    assert screen.end(120) == 0, screen.text
    for event in ("killed copy 1", "killed the leader", "froze the leader", "has no majority"):
        assert event in screen.text
    assert float(re.findall(r"longest outage: (.*) s", screen.text)[0]) > 15
    assert "no holder was ever overtaken" in screen.text


def test_first_outage_outlasts_the_retries_of_a_default_client(
    start: Start, tmp_path: Path
) -> None:
    program = [sys.executable, "-c", CALLER, str(tmp_path / "raised")]
    screen = start("--faults=lose-majority", "--seconds=600", "--copies=2", "--", *program)
    screen.shows("restarted node", 90)
    wait_for((tmp_path / "raised").exists, "the error")


def test_pass_without_a_running_successor_is_exit_2_if_locks_were_taken(start: Start) -> None:
    options = ["--faults=freeze-holder", "--copies=1"]
    rivals = ["--seconds=12", "--", sys.executable, "-c", OWN_RIVAL]
    passed, failed = (start(*options, f"--check={check}", *rivals) for check in ("true", "false"))
    without_locks = start(*options, "--check=true", "--seconds=1", "--", "sleep", "100")
    assert [screen.end(90) for screen in (passed, failed, without_locks)] == [2, 1, 0], passed.text
    assert "nothing was tested: the program took locks, but no holder was ever" in passed.text
    assert "seen, but never overtaken: job" in passed.text


def test_tokens_start_from_the_clock_unless_the_first_is_given(start: Start) -> None:
    def first_token(*options: str) -> int:
        check = f"--check={sys.executable} -m raftcoord lock run job -- printenv RAFTCOORD_TOKEN"
        quiet = ["--faults=freeze-holder", "--seconds=1", "--copies=1"]
        screen = start(check, *quiet, *options, "--", "sleep", "100")
        assert screen.end() == 0, screen.text
        # The run itself has taken one token, to learn whether the program took any.
        return int(re.findall(r"^\d+$", screen.text, re.M)[0]) - 1

    assert time.time() * 1e6 < first_token() < time.time() * 1e6
    assert first_token("--first-token=1") == 1


def test_worker_is_overtaken_by_another_of_its_copy(start: Start) -> None:
    program = ["sh", "-c", '"$@" & "$@"; :', "sh", sys.executable, "-c", HTTP_WORKER, "0"]
    screen = start("--faults=freeze-holder", "--copies=1", "--seconds=600", "--", *program)
    screen.shows("copy 1 got token", 60)
    takeover = re.search(r"holds job .* process (\d+)\n.* got token .* process (\d+)", screen.text)
    assert takeover is not None
    assert takeover[1] != takeover[2]


def test_copies_get_their_number_the_port_and_the_secret_of_callbacks(
    start: Start, tmp_path: Path
) -> None:
    port = free_port(3)
    script = 'cd "$0"; echo "$CALLBACK_SECRET" > $$; mv $$ "copy-$RAFTCOORD_COPY"; sleep 600'
    options = [f"--port={port}", "--callbacks", "--faults=freeze-holder", "--seconds=600"]
    start(*options, "--copies=2", "--", "sh", "-c", script, str(tmp_path)).shows("started 2 x")
    wait_for(lambda: all((tmp_path / f"copy-{n}").exists() for n in (1, 2)), "the copies")

    class Participant(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            receive(self.headers, body, (tmp_path / "copy-1").read_text())
            self.send_response_only(200)
            self.end_headers()

    with (
        HTTPServer(("127.0.0.1", 0), Participant) as service,
        Client(f"127.0.0.1:{port}") as client,
    ):
        Thread(target=service.serve_forever, daemon=True).start()
        saga = client.saga({"stock": f"http://127.0.0.1:{service.server_port}/"})
        assert saga.wait(60) == "commit"
        service.shutdown()
    second = start(f"--port={port}", "--", "true")
    assert second.end() == 2
    assert f"port {port}, which n1 needs for its callers, is in use" in second.text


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
    screen = start("--faults=freeze-holder", "--copies=1", "--", *program, forks=False)
    screen.shows("froze copy 1, which holds job with token")
    processes = descendants(screen.process.pid)
    assert sum(is_frozen(process.pid) for process in processes) == 1
    for name in names.split():
        screen.process.send_signal(signal.Signals[name])
    status = screen.end()
    wait_for(lambda: not any(process.is_alive() for process in processes), "the end of all")
    if names != "SIGKILL":
        assert (status, list(tmp_path.iterdir())) == (130, [])
