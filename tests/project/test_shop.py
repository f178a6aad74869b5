"""The shop of docs/examples: served, under its own tests, and under `local chaos`."""

from __future__ import annotations

import os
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
            wait_for(lambda: '"shipped"' in shop.run(order)[1], "the outcome of the order")
            assert shop.run(order) == (0, RESPONSE.strip())


@pytest.mark.parametrize("kind", DATABASES)
def test_own_tests_pass(shop: Shop, kind: str) -> None:
    options = f"-W error {os.environ.get('PYTEST_ADDOPTS', '')}"  # see test_released_examples
    with database(kind) as url:
        status, output = shop.run(TEST, PYTEST_ADDOPTS=options, **url)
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
    reset, _ = CHAOS.split("raftcoord local chaos")
    with MemoryCluster() as cluster:
        status, output = shop.run(f"{reset}python check.py", RAFTCOORD_NODES=cluster.address)
    assert status == 1, output
    assert "rich shipped" in output
    assert not WRONG_TOTAL.search(output)
