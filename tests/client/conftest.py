"""Fixtures that run a scenario with both the blocking and the asyncio client."""

from collections.abc import Iterator

import pytest

from tests.client.harness import Face, InLoop, InThread, Site


@pytest.fixture(params=[InLoop, InThread], ids=["async", "sync"])
def face(request: pytest.FixtureRequest) -> Iterator[Face]:
    """Provide a driver for each kind of client, with a new cluster."""
    with Site() as here:
        yield request.param(here)


@pytest.fixture
def here() -> Iterator[Site]:
    """Provide an in-memory cluster."""
    with Site() as opened:
        yield opened
