"""Fixtures: one browser per module and new windows for each test."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import Browser

from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster
from tests.console.browser import Window, browser

__all__ = ["raftcoord_client", "raftcoord_cluster"]
from tests.host_network import host_network


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    with browser() as made:
        yield made


@pytest.fixture
def window(chromium: Browser) -> Iterator[Callable[..., Window]]:
    """Yield a window factory; fail the test if any window recorded an error."""
    windows: list[Window] = []

    def opened(**options: Any) -> Window:
        windows.append(Window(chromium, **options))
        return windows[-1]

    with host_network(changes=False):
        yield opened
    for one in windows:
        one.context.close()
        assert one.errors == []
