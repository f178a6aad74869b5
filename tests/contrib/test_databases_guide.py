"""The fence of docs/guides/locks.md."""

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftcoord.client import GuardFailed
from raftcoord.testing import MemoryCluster
from tests.contrib.harness import mysql_server
from tests.project.reader import examples

FENCE = examples("docs/guides/locks.md")[0]


def follow(cluster: MemoryCluster, fence: str) -> None:
    """Run the program twice, and then as a stale holder."""
    names: dict[str, Any] = {}

    def run() -> None:
        try:
            exec(fence.replace("Client()", f"Client({cluster.address!r})"), names)
        finally:
            names["client"].close()

    run()
    run()
    with closing(names["connect"]()) as db:
        cursor = db.cursor()
        cursor.execute("update raftcoord_fences set token = token + 1000")
        db.commit()
        with pytest.raises(GuardFailed):
            run()
        cursor.execute("select pieces from parts")
        assert cursor.fetchone() == (3,)


def test_sqlite(
    raftcoord_cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    follow(raftcoord_cluster, FENCE)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", mysql_server.KINDS)
def test_mysql(raftcoord_cluster: MemoryCluster, kind: mysql_server.Kind) -> None:
    with closing(mysql_server.Server(kind)) as server:
        arguments = f"**{server.arguments()}, ssl_disabled=True"
        fence = FENCE.replace('"shop.db"', arguments).replace("sqlite3", "pymysql")
        follow(raftcoord_cluster, fence)
