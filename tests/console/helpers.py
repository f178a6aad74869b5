"""Navigation, sign-in and layout checks for the console, and an API client to set up its data."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from playwright.sync_api import Page, expect

from cluster.harness.connect import ConnectOptions
from raftcoord.testing import MemoryCluster
from tests.console.browser import TIMEOUT, Window

expect.set_options(timeout=TIMEOUT)

Open = Callable[..., Window]
HOSTILE = "<img src=x onerror=alert(1)>\u202e&amp;"
SECTIONS = ("", "locks", "elections", "keys", "rings", "transactions", "sessions")


class Caller:
    """API client that is independent of the browser."""

    def __init__(self, cluster: MemoryCluster, credential: str | None = None) -> None:
        self.address = cluster.address
        self._connect = ConnectOptions(credential=credential or "")

    def __call__(self, method: str, *path: str, body: Any = None) -> Any:
        target = "/v1/" + "/".join(quote(part, safe=":") for part in path)
        status, content = self._connect.request(method, self.address, target, body, timeout=60)
        assert status == 200, content
        return json.loads(content)

    def acquire(self, name: str, owner: str = "worker-1") -> int:
        return self("POST", "locks", name, "acquire", body={"owner": owner, "ttl": 600})["token"]


def visit(window: Window, cluster: MemoryCluster, section: str = "") -> Page:
    """Open a section of the console and wait for the node's response."""
    window.page.goto(f"http://{cluster.address}/#/{section}")
    expect(window.page).to_have_title(re.compile(" · test$"))
    return window.page


def check_layout(page: Page) -> None:
    """Check that no name became markup, reorders the text, or widens the page."""
    assert "\u202e" not in page.content()
    assert page.locator("main img").count() == 0
    for width in (360, 800, 1200):
        page.set_viewport_size({"width": width, "height": 740})
        beyond = page.evaluate("document.documentElement.scrollWidth - innerWidth")
        assert beyond <= 0, f"{page.url} is {beyond} px too wide for {width}"


def sign_in(page: Page, credential: str) -> None:
    """Enter a credential and wait for the page to reload."""
    page.get_by_label("Credential").fill(credential)
    with page.expect_event("load"):
        page.keyboard.press("Enter")
