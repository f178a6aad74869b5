"""However a program runs, it has its resources alone, and they become free when the manual says.

Each row is a function of `ways` in a process of its own, which addresses the nodes by host name and
lives through a failover. docs/reference/client.md states the times.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from tests.client.programs.program import RESOURCES
from tests.client.programs.rounds import PID_NAMESPACE, Row, Run, play
from tests.contrib.harness.environment import uv

pytestmark = pytest.mark.slow

# A cell says when the resource becomes free:
# exit:  before the process has ended.
# lease: after that, within the `ttl`.
# stall: within the `ttl` after the process has stalled.
# -:     the program does not take it. Without a member, a signal's handler takes another path.
TABLE = """
                                       status  lock   election  member  key
returns                                0       exit   exit      exit    exit
main_thread_ended                      0       exit   exit      exit    exit
first_request_after_main_thread        0       exit   exit      exit    exit
import_after_main_thread               0       exit   exit      exit    exit
thread_pool                            0       exit   exit      exit    exit
daemon_threads                         0       exit   exit      exit    exit
exit_function                          0       exit   exit      exit    exit
exit_function_before_import            0       exit   exit      -       exit
cleanup_during_callback                0       exit   exit      exit    exit
exit_during_callback                   0       exit   exit      exit    exit
exit_with_hanging_callback             0       exit   exit      lease   exit

close_beside_block                     0       exit   exit      -       -
close_beside_daemon                    0       exit   exit      -       -
sigterm_after_close                    -15     exit   exit      -       -

blocked_loop                           0       exit   exit      exit    exit
loop_ends_without_close                0       exit   exit      exit    exit
loop_after_main_thread                 0       exit   exit      exit    exit

sigterm                                -15     exit   exit      exit    exit
sighup                                 -1      exit   exit      -       exit
ctrl_c                                 -2      exit   exit      exit    exit
ignored_signal                         0       exit   exit      exit    exit
own_handler                            7       exit   exit      exit    exit
handler_closes_client                  7       exit   exit      exit    exit
sigterm_with_client_of_thread          -15     exit   exit      -       exit
sigterm_after_main_thread              -15     exit   exit      exit    exit
sigterm_with_client_after_main_thread  -15     exit   exit      exit    exit
sigterm_in_exit_function               -15     exit   exit      exit    exit
sigterm_as_pid_1                       143     exit   exit      -       exit
sigterm_during_callback                -15     exit   exit      exit    exit
sigterm_in_serving_block               -15     exit   exit      exit    exit
sigterm_in_event_loop                  -15     exit   exit      exit    exit
sigterm_with_hanging_callback          -15     exit   exit      lease   exit

sigkill                                -9      lease  lease     lease   lease
os_exit                                0       lease  lease     lease   lease
execs                                  7       lease  lease     lease   lease
stopped                                0       stall  stall     stall   stall
holds_the_gil                          0       stall  stall     stall   stall

forked_children_end                    0       exit   exit      exit    exit
forked_child_holds                     0       exit   exit      exit    exit
forked_child_outlives_parent           -9      lease  lease     lease   lease
fork_worker                            0       exit   exit      exit    exit
spawn_worker                           0       exit   exit      exit    exit
forkserver_worker                      0       exit   exit      exit    exit
fork_worker_thread                     0       exit   exit      exit    exit
spawn_worker_thread                    0       exit   exit      exit    exit
forkserver_worker_thread               0       exit   exit      exit    exit
worker_exit_during_callback            0       exit   exit      exit    exit
exit_waits_for_worker                  0       exit   exit      exit    exit

gevent:returns                         0       exit   exit      exit    exit
gevent:main_thread_ended               0       exit   exit      exit    exit
gevent:close_beside_block              0       exit   exit      -       -
gevent:sigterm                         -15     exit   exit      exit    exit
gevent:sighup                          -1      exit   exit      -       exit
gevent:forked_children_end             0       exit   exit      exit    exit
gevent:forked_child_outlives_parent    -9      lease  lease     lease   lease
gevent:never_yields                    0       stall  stall     stall   stall
eventlet:returns                       0       exit   exit      exit    exit
eventlet:sigterm                       -15     exit   exit      -       exit
"""
_, *LINES = [line.split() for line in TABLE.splitlines() if line]
ROWS = [
    Row(
        name,
        int(status),
        {r: cell for r, cell in zip(RESOURCES, cells, strict=True) if cell != "-"},
    )
    for name, status, *cells in LINES
]
MOMENTS = ("stall", "exit", "lease")
NEED_MEMBER = ("during_callback", "in_serving_block", "in_event_loop")
"""Endings of the rows that work in a member's callback or block."""


def alone(row: Row, resource: str) -> Row:
    """Return the row of a program that takes nothing but this resource, if it can."""
    kept = {resource, "member"} if row.name.endswith(NEED_MEMBER) else {resource}
    return replace(row, cells={each: cell for each, cell in row.cells.items() if each in kept})


def can_run(row: Row) -> bool:
    if not row.needs_pid_namespace:
        return True
    return bool(shutil.which("unshare")) and not subprocess.run([*PID_NAMESPACE, "true"]).returncode


@pytest.fixture(scope="module")
def packages(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Provide a folder with gevent and eventlet."""
    folder = tmp_path_factory.mktemp("packages")
    uv("pip", "install", "--python", sys.executable, "--target", folder, "gevent", "eventlet")
    return folder


@pytest.fixture(scope="module")
def runs_of(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, packages: Path
) -> Callable[[str], dict[str, Run]]:
    """Provide a function that plays a round once, with the rows of its selected tests."""
    cells = [item.callspec.params for item in request.session.items if item.path == request.path]
    rounds: dict[str, dict[str, Run]] = {}

    def played(name: str) -> dict[str, Run]:
        if name not in rounds:
            rounds[name] = {}  # if the round raises, the other cells must not repeat it
            rows = {cell["row"].name: cell["row"] for cell in cells if cell["round_name"] == name}
            able = [row for row in rows.values() if can_run(row)]
            rounds[name] = play(able, tmp_path_factory.mktemp(name), packages)
        return rounds[name]

    return played


# In one process, a resource can hide another's fault: it may start the thread that both need.
CELLS = [
    pytest.param(row, resource, "together", id=f"{row.name}-{resource}")
    for row in ROWS
    for resource in row.cells
] + [
    pytest.param(
        alone(row, resource),
        resource,
        resource,
        id=f"{row.name}-{resource}-alone",
        marks=pytest.mark.before_release,
    )
    for resource in RESOURCES
    for row in ROWS
    if resource in row.cells
]


@pytest.mark.parametrize(("row", "resource", "round_name"), CELLS)
def test_cell(
    runs_of: Callable[[str], dict[str, Run]], row: Row, resource: str, round_name: str
) -> None:
    if not can_run(row):
        pytest.skip("needs the right to make a PID namespace")
    run = runs_of(round_name)[row.name]
    print(run.folder, run.output("log", "stderr"), sep="\n")
    assert (run.problem, run.status, run.output("stderr")) == (None, row.status, "")

    freed = next((moment for moment in MOMENTS if resource in run.free[moment]), "never")
    assert freed == row.cells[resource]

    got_at = run.rivals[resource].got_at
    beliefs = [event for event in run.events() if resource in event.resources]
    assert [event for event in beliefs if event.at > got_at] == [], "two holders at once"
    has_kept = any(event.name == "finished" for event in beliefs)
    assert has_kept == (freed != "stall"), "the program's belief after the failover"
