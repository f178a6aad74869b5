"""Chromium, driven by Playwright."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Browser, Page, Request, sync_playwright

from tests import debian

HEADLESS_SHELL = "chromium-headless-shell"
"""Program and Debian package. The full browser builds its user interface for each new window."""
PROGRAMS = (HEADLESS_SHELL, "chromium", "chromium-browser", "google-chrome", "google-chrome-stable")
QUIET = (
    *("--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--disable-dev-shm-usage"),
)
TIMEOUT = 30_000
"""Milliseconds to wait for an expected element, allowing for a busy machine."""


def _found() -> str | None:
    return next(filter(None, map(shutil.which, PROGRAMS)), None)


@contextmanager
def browser() -> Iterator[Browser]:
    """Yield a headless browser. Chromium's sandbox does not work as root."""
    sandbox = [] if os.geteuid() else ["--no-sandbox"]
    path = debian.program(_found, "Chromium", HEADLESS_SHELL)
    with sync_playwright() as playwright:
        made = playwright.chromium.launch(executable_path=path, args=[*QUIET, *sandbox])
        try:
            yield made
        finally:
            made.close()


class Window:
    """Browser window that records errors and requests.

    Attributes:
        errors: script errors and content security policy violations.
        requests: all requests sent.
    """

    def __init__(self, made: Browser, **options: Any) -> None:
        self.context = made.new_context(**{"locale": "en-US", **options})
        self.context.set_default_timeout(TIMEOUT)
        self.page: Page = self.context.new_page()
        self.errors: list[str] = []
        self.requests: list[Request] = []
        self.page.on("console", self._on_console)
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on("dialog", lambda dialog: self.errors.append(f"alert: {dialog.message}"))
        self.page.on("request", self.requests.append)

    def _on_console(self, message: Any) -> None:
        # The browser also logs error responses, some of which are expected.
        if message.type in ("error", "warning") and "Failed to load resource" not in message.text:
            self.errors.append(message.text)
