"""Settings of all tests: plugins, failed checks in pytest's summary, hypothesis profiles.

Property tests use the same examples in each run, so that a failed build fails again;
`--hypothesis-profile search` looks for others.
"""

from __future__ import annotations

import gc
import os
import signal
import ssl
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from raftcoord.client.transport.nodes import Nodes
from raftcoord.shared.system import LINUX
from tests.project.runner import FAILED_CHECKS

pytest_plugins = [
    "tests.platforms",
    "tests.project.constraints",
    "tests.project.reports",
    "tests.project.skips",
    "tests.project.tiers",
    "tests.project.time_limits",
]

# The processes that tests start would inherit an ignored signal, but not a handler: `nohup` ignores
# SIGHUP, and a shell script ignores SIGINT in its background jobs.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

os.environ.pop("RAFTCOORD_CLUSTER_NAME", None)  # the tests' clusters have names of their own


def _load_authorities_on_demand() -> None:
    """Hide the system's CA bundle if its folder also has a file per CA, as on Debian.

    Each node that a test starts would parse the whole bundle when it imports aiohttp. OpenSSL reads
    the single files, named by a hash, only when a download needs them (openssl-rehash(1)).
    """
    paths = ssl.get_default_verify_paths()
    if paths.cafile and paths.capath:
        folder = Path(paths.capath).resolve()
        if Path(paths.cafile).resolve().parent == folder and any(folder.glob("*.0")):
            os.environ["SSL_CERT_FILE"] = os.devnull


_load_authorities_on_demand()

settings.register_profile(
    "search",
    settings.get_profile("default"),
    deadline=None,  # a busy computer must not fail a test
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("build", settings.get_profile("search"), derandomize=True, database=None)
settings.load_profile("build")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Import the tests without garbage collection, which would free little."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Let xdist's workers import each test file in turn, so that only the first compiles it.

    They collect the same files in the same order. Without the lock, each would reach a file before
    another has cached its bytecode.
    """
    is_worker = hasattr(collector.config, "workerinput")
    if not (LINUX and is_worker and isinstance(collector, pytest.Module)):
        return (yield)
    import fcntl

    with collector.path.open("rb") as file:
        with suppress(OSError):  # NFS locks only files that are open for writing
            fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


@pytest.fixture(autouse=True, scope="module")
def _freeze_earlier_objects() -> None:
    """Exclude the modules and collected tests from garbage collection, which they would dominate.

    It runs for each module, because some tests call `gc.unfreeze`.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture
def patient_connecting(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a client with a very short `retry_timeout` connect even on a busy machine.

    That timeout also limits connecting. Use this in tests of what happens afterwards.
    """
    connect = Nodes.connect
    monkeypatch.setattr(
        Nodes, "connect", lambda nodes, until, **_: connect(nodes, until, patient=True)
    )


def _failed_checks() -> str:
    return os.environ.get(FAILED_CHECKS, "")


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session) -> None:
    if _failed_checks() and session.exitstatus == pytest.ExitCode.OK:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if _failed_checks():
        terminalreporter.write_line(f"FAILED checks: {_failed_checks()}", red=True)
