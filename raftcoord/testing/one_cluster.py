"""One cluster for a whole test run, for clients that an application creates at import.

Such a client reads its addresses once, before any fixture runs: at collection, or with
pytest-django even before conftest.py. So the cluster starts as soon as pytest has read its
configuration, and exports its address. It also exports a random name as `cluster_name.TEST_RUN`,
which makes the clients of this process and its children reject every real cluster.
"""

import secrets
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

import pytest

from raftcoord.client.transport.addresses import NODES
from raftcoord.shared.cluster_name import TEST_RUN
from raftcoord.testing.cluster import MemoryCluster


class OneCluster:
    """The running cluster of a test run.

    Args:
        new_cluster: starts a cluster.
    """

    def __init__(self, new_cluster: Callable[[], AbstractContextManager[MemoryCluster]]) -> None:
        with ExitStack() as stack:
            environment = stack.enter_context(pytest.MonkeyPatch.context())
            environment.setenv(TEST_RUN, f"test-{secrets.token_hex(4)}")
            self._cluster = stack.enter_context(new_cluster())
            environment.setenv(NODES, self._cluster.address)
            self._stack = stack.pop_all()

    @contextmanager
    def cluster(self) -> Iterator[MemoryCluster]:
        """Lend the cluster to one test."""
        try:
            yield self._cluster
        finally:
            self._cluster._end_test()

    def close(self) -> None:
        """Stop the cluster, and restore the environment."""
        self._stack.close()
