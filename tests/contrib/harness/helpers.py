"""Running a released build against PostgreSQL, and simulating an absent synchronous standby."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from raftcoord.testing import MemoryCluster
from tests.cluster.harness import wait_for
from tests.contrib.harness.servers import Server
from tests.released import V0_1_0B, Release, each_release_since, released_build

each_release_with_tables = each_release_since(V0_1_0B)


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

    def does_commit_wait() -> bool:
        """The wait begins only once the checkpointer, too, has read the settings."""
        notices: list[object] = []
        with server.connect(autocommit=True) as probe:
            probe.add_notice_handler(notices.append)
            probe.execute("set client_min_messages = warning; set synchronous_commit = on")
            probe.execute("select pg_logical_emit_message(true, 'probe', '')")
        return bool(notices)

    is_over = threading.Event()
    cancelling = threading.Thread(target=cancel)
    with server.connect(autocommit=True) as admin:
        expect("absent")
        cancelling.start()
        try:
            wait_for(does_commit_wait, "a commit waits for the standby")
            yield
        finally:
            is_over.set()
            cancelling.join()
            expect("")


def run_released(release: Release, code: str, dsn: str, cluster: MemoryCluster) -> None:
    """Run statements with the released build, in which `db` and `client` are connected."""
    program = (
        "import sys, psycopg\n"
        "from raftcoord.client import Client, Message\n"
        "from raftcoord.contrib import postgres\n"
        f"with Client(sys.argv[2]) as client, psycopg.connect(sys.argv[1]) as db:\n    {code}"
    )
    subprocess.run(
        [sys.executable, "-P", "-c", program, dsn, cluster.address],
        env={**os.environ, "PYTHONPATH": str(released_build(release))},
        check=True,
        timeout=120,
    )
