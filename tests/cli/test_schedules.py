"""`raftcoord schedule`."""

from datetime import UTC, datetime

from raftcoord.contrib.schedules import Claim
from raftcoord.testing import MemoryCluster
from tests.cli.helpers import Shell


def test_ls_shows_the_last_run_and_its_process() -> None:
    time = datetime(2026, 11, 24, 3, tzinfo=UTC)
    with MemoryCluster() as cluster, cluster.client(name="web-2") as client:
        Claim(client, "schedules/shop/a/b").write(time)
        Claim(client, "schedules/shop/c").write(time, is_run=False)
        client.keys.put("schedules/web/d", b"\xff")
        shell = Shell(cluster.address, client)
        assert [line.split() for line in shell("schedule", "ls").stdout.splitlines()[1:]] == [
            ["shop", "a/b", "started", "2026-11-24T03:00:00+00:00", "web-2"],
            ["shop", "c", "new", "-", "-"],
            ["web", "d", "invalid", "-", "-"],
        ]
        jobs = shell.json("schedule", "ls", "shop/")
        assert [job["started_by"] for job in jobs] == ["web-2", None]
