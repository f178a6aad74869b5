"""A scheduled backup needs a credential that can do nothing else."""

from raftcoord.commands import LEVELS
from raftcoord.commands.access import PutRole, Rule
from tests.server.handling.access_helpers import identity, locked_down
from tests.server.harness import in_loop


@in_loop
async def test_the_backup_role_may_only_download_and_record_backups():
    async with locked_down() as (_, admin):
        job = await identity(admin, "job", "admin backups")
        assert (await job("GET", "/v1/snapshot")).json()["reason"] == "in-memory"
        assert (await job("POST", "/v1/snapshot/saved")).status == 200
        for path in ("/v1/locks", "/v1/keys", "/v1/cluster", "/v1/roles"):
            assert (await job("GET", path)).status == 403
        assert (await job("PUT", "/v1/roles/job", {"rules": []})).status == 403


@in_loop
async def test_rules_that_only_read_or_write_allow_no_backup():
    async with locked_down() as (_, admin):
        other = await identity(admin, "other", "write *", "admin cluster")
        assert (await other("GET", "/v1/snapshot")).status == 403
        assert (await other("POST", "/v1/snapshot/saved")).status == 403


def test_the_kind_backups_needs_level_4():
    command = PutRole("job", (Rule("admin", "backups"),))
    assert LEVELS.since(command, LEVELS.version(command, 3)) == 4
