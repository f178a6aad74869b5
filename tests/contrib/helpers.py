"""Helpers that several test files share."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from tests.cluster.harness import wait_for
from tests.contrib.servers import Server


@contextmanager
def absent_standby(server: Server) -> Iterator[None]:
    """Let writes wait for a synchronous standby that never comes, and cancel their waits."""

    def expect(names: str) -> None:
        admin.execute(f"alter system set synchronous_standby_names = '{names}'")
        admin.execute("select pg_reload_conf()")
        query = "select setting from pg_settings where name = 'synchronous_standby_names'"
        wait_for(lambda: server.do(query) == [(names,)], "the server has read its settings")

    def cancel() -> None:
        query = "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'"
        while not is_over.wait(0.02):
            server.do(query)

    is_over = threading.Event()
    cancelling = threading.Thread(target=cancel)
    with server.connect(autocommit=True) as admin:
        expect("absent")
        cancelling.start()
        try:
            yield
        finally:
            is_over.set()
            cancelling.join()
            expect("")
