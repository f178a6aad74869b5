"""Fixtures and settings that pytest loads automatically when raftcoord is installed."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Any

import pytest

from raftcoord.testing.plain_imports import skip_rewriting

if TYPE_CHECKING:
    from raftcoord.client import Client
    from raftcoord.testing import MemoryCluster

_RISING_TOKENS = "raftcoord_rising_tokens"
_ONE_CLUSTER = "raftcoord_one_cluster"
_SOURCE = "raftcoord-cluster-source"
"""Name of the registered object whose `cluster` serves the fixture, if a setting is on."""
_EARLIER_TRANSACTIONS = pytest.StashKey[int]()
"""The highest id that the shared cluster had issued when a test began."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Declare the settings."""
    meanings = {
        _RISING_TOKENS: "start raftcoord_cluster's tokens from the clock, above all earlier ones",
        _ONE_CLUSTER: "use one raftcoord_cluster for the whole run, and export RAFTCOORD_NODES",
    }
    for name, meaning in meanings.items():
        parser.addini(name, meaning, type="bool", default=False)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Apply the settings before pytest-django or a conftest.py imports the application."""
    skip_rewriting(early_config)
    _apply_settings(early_config)


def pytest_configure(config: pytest.Config) -> None:
    """Apply the settings if a conftest.py has loaded this plugin, too late for the hook above."""
    if not config.pluginmanager.has_plugin(_SOURCE):
        _apply_settings(config)


def _apply_settings(config: pytest.Config) -> None:
    has_rising_tokens = config.getini(_RISING_TOKENS)
    has_one_cluster = config.getini(_ONE_CLUSTER)
    if not (has_rising_tokens or has_one_cluster):
        return
    from raftcoord.testing import MemoryCluster
    from raftcoord.testing.one_cluster import OneCluster
    from raftcoord.testing.rising_tokens import RisingTokens

    source: RisingTokens | OneCluster = RisingTokens()
    if has_one_cluster:
        source = OneCluster(source.cluster if has_rising_tokens else MemoryCluster)
        config.add_cleanup(source.close)
        with source.cluster() as cluster:
            config.pluginmanager.register(_TestStarts(cluster))
    config.pluginmanager.register(source, _SOURCE)


class _TestStarts:
    """A plugin that lets `raftcoord_work` tell a test's runs from those of earlier tests."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self._cluster = cluster

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Note the last transaction before any of the test's fixtures can start a run."""
        counters = self._cluster._server.machine._store.counters
        item.stash[_EARLIER_TRANSACTIONS] = counters.get("transaction", 0)


@pytest.fixture
def raftcoord_cluster(pytestconfig: pytest.Config) -> Iterator[MemoryCluster]:
    """Provide a new `MemoryCluster` for each test, unless `raftcoord_one_cluster` is set.

    Two settings in pytest's configuration change it. Both are false by default.

    - `raftcoord_rising_tokens`: the first token is the time in microseconds instead of 1, and
      exceeds the tokens of earlier tests and runs. Such tokens need a 64-bit column.
    - `raftcoord_one_cluster`: all tests share one cluster, which starts before the application is
      imported. Its address replaces RAFTCOORD_NODES. The clients of the run and its subprocesses
      reject every real cluster, whatever their `cluster=`. After each test with this fixture,
      `stop_leading`, `lose_answers` and `enable_callbacks` are undone; all data stays.

    Workers of pytest-xdist have separate clusters, so each needs its own database.
    """
    from raftcoord.testing import MemoryCluster  # only tests that use it pay for it

    source = pytestconfig.pluginmanager.get_plugin(_SOURCE)
    with source.cluster() if source else MemoryCluster() as cluster:
        yield cluster


@pytest.fixture
def raftcoord_client(raftcoord_cluster: MemoryCluster) -> Iterator[Client]:
    """Provide a `Client` of `raftcoord_cluster`."""
    with raftcoord_cluster.client() as client:
        yield client


@pytest.fixture
def raftcoord_work(
    request: pytest.FixtureRequest, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> Iterator[Callable[..., Any]]:
    """Provide a function that does one pass of `raftcoord worker`, as in `raftcoord_work(order)`.

    It takes `Saga`s and `Poller`s. In an asynchronous test, await the call. The pass:

    1. does one round for each key of the pollers, one at a time. The rounds are not fenced, so the
       database may persist between tests. An error of a `keys` function is raised.
    2. relays the outbox of each `db=`, and of each further `sql.Database` among the arguments. With
       `relay=False`, it relays only the latter. It skips a poller's `db=` that cannot be relayed.
    3. attempts each unfinished run once, one at a time, also one that a round has just started.

    A round or a saga's function that fails is logged, and the next call retries it. A second undo
    directly follows the first. A run stays at a wait until a call after its signal or cancel. To
    let a wait time out, pass its timeout to `raftcoord_cluster.advance` between two calls.

    With `raftcoord_one_cluster`, it first forgets the runs of these sagas that earlier tests have
    left unfinished. It does relay the rows that earlier tests have left in an outbox.
    """
    from raftcoord.testing.worker_pass import WorkerPass

    earlier = request.node.stash.get(_EARLIER_TRANSACTIONS, 0)
    with closing(WorkerPass(raftcoord_cluster, raftcoord_client, last_earlier=earlier)) as work:
        yield work
