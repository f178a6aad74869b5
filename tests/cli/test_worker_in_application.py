"""`raftcoord worker` with an application's settings, logging and output."""

import signal

import pytest

from raftcoord.client import Saga
from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster
from tests.cli.workers import workers_in

__all__ = ["raftcoord_client", "raftcoord_cluster"]
pytestmark = pytest.mark.slow
APP = """
import logging, logging.config, os, sys, threading
from raftcoord.client import Saga

order, log = Saga("order", retry_interval=3600, max_retry_interval=3600), logging.getLogger("app")
{at_import}

@order.step
def first(message):
    {in_step}
"""
LOGGING_STEP = 'log.warning("own" " line"); raise KeyError'
DJANGO_STYLE = {
    "version": 1,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "loggers": {"app": {"handlers": ["console"]}},
}


@pytest.fixture
def start(tmp_path, raftcoord_cluster):
    with workers_in(tmp_path, raftcoord_cluster.address) as start_worker:

        def start(*arguments, at_import="", in_step="pass", **options):
            (tmp_path / "app.py").write_text(APP.format(at_import=at_import, in_step=in_step))
            return start_worker("app:order", *arguments, **options)

        yield start


@pytest.fixture
def run(raftcoord_client):
    saga = Saga("order", retry_interval=3600, max_retry_interval=3600)
    saga.step(print, name="first")
    return saga.start(raftcoord_client)


def load_dotenv(address):
    """Return what python-dotenv does. The worker ends before it connects to another address."""
    return f"assert os.environ.setdefault('RAFTCOORD_NODES', {address!r}) == {address!r}"


def test_an_address_that_the_imports_set_is_used(start, run, raftcoord_cluster):
    start(at_import=load_dotenv(raftcoord_cluster.address), nodes=None)
    assert run.wait(60) == "commit"


@pytest.mark.parametrize("given", ["nodes", "RAFTCOORD_NODES"])
def test_a_given_address_is_used_whatever_the_imports_set(start, run, raftcoord_cluster, given):
    at_import = f"{load_dotenv(raftcoord_cluster.address)}; os.environ['RAFTCOORD_NODES'] = '<x>'"
    start(at_import=at_import, **{"nodes": None, given: raftcoord_cluster.address})
    assert run.wait(60) == "commit"


@pytest.mark.parametrize("variable", ["CA", "CREDENTIAL_FILE", "CLUSTER_NAME"])
def test_the_other_settings_are_read_after_the_imports(start, raftcoord_cluster, variable):
    scheme = "https" if variable == "CA" else "http"
    at_import = f"os.environ.setdefault('RAFTCOORD_{variable}', 'from-dotenv')"
    nodes = f"{scheme}://{raftcoord_cluster.address}"
    start(at_import=at_import, nodes=nodes).expect("from-dotenv")


@pytest.mark.usefixtures("run")
@pytest.mark.parametrize(
    ("at_import", "in_step"),
    [
        ("logging.basicConfig()", "pass"),
        (f"logging.config.dictConfig({DJANGO_STYLE})", "pass"),
        ("logging.getLogger('raftcoord').addHandler(logging.StreamHandler(sys.stdout))", "pass"),
        ("h = logging.StreamHandler(); h.setLevel('ERROR'); log.addHandler(h)", "pass"),
        ("log.addHandler(logging.NullHandler()); log.addHandler(logging.FileHandler('f'))", "pass"),
        ("", "logging.basicConfig()"),
        ("", "logging.root.addHandler(logging.StreamHandler())"),
    ],
)
def test_each_record_is_printed_once(start, at_import, in_step):
    worker = start(at_import=at_import, in_step=f"{in_step}; {LOGGING_STEP}")
    worker.expect("step first of")
    worker.stop()
    assert worker.process.wait(60) == 0
    assert [worker.log().count(text) for text in ("own line", "step first of")] == [1, 1]


@pytest.mark.parametrize("at_import", ["", "logging.basicConfig(level='ERROR')"])
@pytest.mark.parametrize("flags", [(), ("--log-level", "INFO")])
def test_log_level_overrides_the_default_and_the_application(start, run, at_import, flags):
    worker = start(*flags, at_import=at_import, in_step="log.info('detail')")
    assert run.wait(60) == "commit"
    assert ("detail" in worker.log()) == bool(flags)


@pytest.mark.usefixtures("run")
@pytest.mark.parametrize("end", ["timeout", "second signal"])
def test_printed_output_appears_at_once_and_survives_a_hard_exit(start, end):
    in_step = (
        "print('whole line'); print('rest', end=''); log.error('waiting'); threading.Event().wait()"
    )
    worker = start("--stop-timeout", "100ms" if end == "timeout" else "1h", in_step=in_step)
    worker.expect("waiting")
    assert "whole line" in worker.log()
    worker.stop()
    if end == "second signal":
        worker.process.send_signal(signal.SIGINT)
    assert worker.process.wait(60) == (1 if end == "timeout" else 130)
    assert "rest" in worker.log()


def test_a_steps_exit_is_recorded_as_a_failed_attempt(start, run, raftcoord_client):
    assert start(in_step="sys.exit(3)").process.wait(60) == 1
    (attempt,) = raftcoord_client.transaction_state(run.id)["participants"]["first"]["attempts"]
    assert (attempt["failed"], attempt["text"]) == (True, "SystemExit: 3")


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_plain_steps_beside_a_coroutine_are_named(start, kind):
    worker = start(at_import=f"@order.step\n{kind} notify(message): pass")
    worker.expect("the worker runs")
    assert ("first" in worker.log(), "notify" in worker.log()) == (kind == "async def", False)
