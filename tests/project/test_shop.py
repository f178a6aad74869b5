"""The shop of docs/examples: served, under its own tests, and under `local chaos`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.local.data.layout import free_port
from raftcoord.testing import MemoryCluster
from tests.project.shop import (
    CHAOS,
    DATABASES,
    ORDER,
    RESPONSE,
    SERVE,
    TEST,
    WRONG_TOTAL,
    Shop,
    database,
    installed,
)

pytestmark = pytest.mark.slow

# lose-majority alone would add 20 s, and leave less time for the faults that repeat a step.
SHORT_RUN = "--seed 1 --seconds 35 --faults freeze-holder,kill-copy,kill-leader"


@pytest.fixture(scope="module")
def variables(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    with installed(tmp_path_factory.mktemp("venv")) as variables:
        yield variables


@pytest.fixture
def shop(tmp_path: Path, variables: dict[str, str]) -> Shop:
    return Shop(tmp_path / "shop", variables)


def test_served_shop_responds_as_the_page_shows(shop: Shop) -> None:
    port = str(free_port(1))
    order = ORDER.replace("8000", port)
    with MemoryCluster() as cluster:
        with shop.start(SERVE.replace("8000", port), RAFTCOORD_NODES=cluster.address):
            # On a slow machine, the first responses ask for a retry.
            wait_for(lambda: '"status"' in shop.run(order)[1], "the outcome of the order")
            assert shop.run(order) == (0, RESPONSE.strip())


@pytest.mark.parametrize("kind", DATABASES)
def test_own_tests_pass(shop: Shop, kind: str) -> None:
    # A second run needs tokens above those of the first, which one database suffices to show.
    with database(kind) as url:
        for _ in range(2 if kind == "postgresql" else 1):
            status, output = shop.run(TEST, PYTEST_ADDOPTS="-W error --strict-config", **url)
            assert status == 0, output


def test_shop_passes_chaos(shop: Shop) -> None:
    status, output = shop.run_chaos(SHORT_RUN)
    assert status == 0, output


def test_check_fails_if_steps_are_unsafe_to_repeat(shop: Shop) -> None:
    shop.make_unsafe()
    status, output = shop.run_chaos(SHORT_RUN)
    assert status == 1, output
    assert WRONG_TOTAL.search(output), output


def test_check_fails_if_no_order_went_through(shop: Shop) -> None:
    reset, _ = CHAOS.splitlines()
    with MemoryCluster() as cluster:
        status, output = shop.run(f"{reset}; python check.py", RAFTCOORD_NODES=cluster.address)
    assert status == 1, output
    assert "rich paid" in output
    assert not WRONG_TOTAL.search(output)
