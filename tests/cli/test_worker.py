"""`raftcoord worker`, as a process that is deployed and stopped."""

import signal

import pytest

from raftcoord.client import Saga
from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster
from tests.cli.workers import workers_in
from tests.client.runtime.helpers import SIGNAL_IN_NEW_CHILD
from tests.cluster.harness import wait_for

__all__ = ["raftcoord_client", "raftcoord_cluster"]
pytestmark = pytest.mark.slow
APP = """
import asyncio, multiprocessing, pathlib, signal, sys, time
from raftcoord.client import Saga

plain, coroutines, empty = Saga("plain"), Saga("coroutines"), Saga("empty")

@plain.step(name="first")
def block(message):
    pathlib.Path("plain").touch()
    while not pathlib.Path("go").exists():
        time.sleep(0.01)
    with multiprocessing.get_context("fork").Pool(1) as pool:  # its end sends SIGTERM
        pool.apply(int)
        handler = pool.apply(signal.getsignal, [signal.SIGTERM])
    return ["django" in sys.modules, handler == signal.SIG_DFL]

@coroutines.step(name="first")
async def suspend(message):
    pathlib.Path("coroutines").touch()
    while not pathlib.Path("go").exists():
        await asyncio.sleep(0.01)

for saga in plain, coroutines:
    saga.step(lambda message: None, name="second")
"""
EXITING_APP = """
import logging.config, sys
from raftcoord.client import Saga

logging.config.dictConfig({"version": 1})
plain, errors = Saga("plain"), [SystemExit(0), KeyError()]

@plain.step
def first(message):
    raise errors.pop()
"""


@pytest.fixture
def start(tmp_path, raftcoord_cluster):
    (tmp_path / "app.py").write_text(APP)
    with workers_in(tmp_path, raftcoord_cluster.address) as start:
        yield start


@pytest.fixture
def runs(raftcoord_client):
    """Provide a started run of each saga."""
    sagas = Saga("plain"), Saga("coroutines")
    for saga in sagas:
        for name in "first", "second":
            saga.step(print, name=name)
    return [saga.start(raftcoord_client) for saga in sagas]


FORKING_APP = """
import os
from raftcoord.client import Saga

plain = Saga("plain")

@plain.step
def first(message):
    if not (child := os.fork()):
        os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
"""


def test_sigterm_ends_a_steps_child_in_its_first_moment(start, tmp_path, raftcoord_client):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sitecustomize.py").write_text(SIGNAL_IN_NEW_CHILD)
    (tmp_path / "app.py").write_text(FORKING_APP)
    saga = Saga("plain")
    saga.step(print, name="first")
    run = saga.start(raftcoord_client)
    start("app:plain")
    assert (run.wait(60), run.results) == ("commit", {"first": -signal.SIGTERM})


def await_steps(folder):
    wait_for(lambda: (folder / "plain").exists() and (folder / "coroutines").exists(), "the steps")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_lets_the_running_steps_finish(start, runs, tmp_path, raftcoord_client, number):
    worker = start("app:plain", "app:coroutines")
    await_steps(tmp_path)
    assert "relays no outbox" in worker.log()
    worker.process.send_signal(number)  # `timeout` sends each signal twice
    worker.stop(number)
    (tmp_path / "go").touch()
    assert worker.process.wait(60) == 0, worker.log()
    states = [raftcoord_client.transaction_state(run.id) for run in runs]
    assert [state["step"] for state in states] == ["second"] * 2
    assert states[0]["participants"]["first"]["result"] == [False, True]
    start("app:plain", "app:coroutines", "--concurrency", "1")
    assert [run.wait(60) for run in runs] == ["commit"] * 2


@pytest.mark.usefixtures("runs")
def test_a_second_signal_or_the_timeout_ends_hanging_steps(start, tmp_path, raftcoord_cluster):
    worker = start("app:plain", "app:coroutines")
    await_steps(tmp_path)
    worker.stop()
    worker.process.send_signal(signal.SIGINT)
    assert worker.process.wait(20) == 130
    (tmp_path / "plain").unlink()
    raftcoord_cluster.advance(20)
    worker = start("app:plain", "--stop-timeout", "100ms")
    await_steps(tmp_path)
    worker.stop()
    assert worker.process.wait(20) == 1
    assert "still running after 0.1 s" in worker.log()


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        ("app", "is not MODULE:SAGA"),
        ("apps:plain", "cannot import apps"),
        ("app:plane", "its sagas: plain, coroutines, empty"),
        ("app:time", "is a module, not a Saga"),
        ("app:empty", "has no steps"),
    ],
)
def test_a_wrong_name_fails_at_once(start, name, cause):
    worker = start("app:plain", name)
    assert worker.process.wait(60) == 64
    assert cause in worker.log()
    assert "Traceback" not in worker.log()


def test_a_step_is_logged_despite_djangos_settings_and_its_exit_is_no_orderly_stop(
    start, runs, tmp_path
):
    (tmp_path / "app.py").write_text(EXITING_APP)
    worker = start("app:plain")
    assert worker.process.wait(60) == 1
    assert "step first of steps/plain/" in worker.log()
    assert "a step has called sys.exit()" in worker.log()


def test_an_outage_does_not_end_the_worker(start, runs, tmp_path, raftcoord_cluster):
    (tmp_path / "go").touch()
    (tmp_path / "app.py").write_text(
        f"{APP}\nfrom raftcoord.client import Client"
        "\nClient.__init__.__kwdefaults__['retry_timeout'] = 0.1"
    )
    raftcoord_cluster.stop_leading()
    worker = start("app:plain")
    wait_for(lambda: worker.log().count("cannot claim the runs") > 1, "two failed claims")
    raftcoord_cluster.lead_again()
    assert runs[0].wait(60) == "commit"
