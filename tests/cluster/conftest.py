from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.harness import LocalCluster
from tests.cluster.own_nodes import OwnNodes


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Yield a cluster of fake nodes that is not started yet."""
    made = LocalCluster(tmp_path)
    yield made
    made.close()


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[OwnNodes]:
    """Yield real nodes that are configured, but not started yet."""
    made = OwnNodes(tmp_path)
    made.configure()
    yield made
    made.close()
