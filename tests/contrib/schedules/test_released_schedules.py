"""Schedulers of a release and of this build share their keys, so no run starts twice."""

from datetime import UTC, datetime

from raftcoord.client import Client
from raftcoord.contrib.schedules import Claim, job_key, schedule_prefix
from raftcoord.testing import MemoryCluster
from tests.released import V0_3_0, output_of, released_build

CLAIM_NEXT_YEAR = """
import json, sys
from datetime import UTC, datetime
from raftcoord.client import Client
from raftcoord.contrib.schedules import Claim, job_key, schedule_prefix
with Client(sys.argv[1]) as client:
    claims = [Claim(client, job_key(schedule_prefix("shop"), job)) for job in sys.argv[2:]]
    now = datetime.now(UTC)
    print(json.dumps([claim.write(claim.read(now).replace(year=2021)) for claim in claims]))
"""


def test_each_build_continues_from_the_last_run_of_the_other(
    raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    jobs, last_run = ("plain", "50%\n/é", "é" * 2_000), datetime(2020, 1, 2, 3, 4, 5, 6, UTC)
    claims = [Claim(raftcoord_client, job_key(schedule_prefix("shop"), job)) for job in jobs]
    assert all(claim.write(last_run) for claim in claims)
    for job in jobs:
        other = Claim(raftcoord_client, job_key(schedule_prefix("shop"), job))
        other.read(last_run)
        assert other.write_rule("changed", since=last_run.replace(month=6))
    release = released_build(V0_3_0)
    assert all(output_of(release, "-c", CLAIM_NEXT_YEAR, raftcoord_cluster.address, *jobs))
    assert {claim.read(datetime.now(UTC)) for claim in claims} == {last_run.replace(year=2021)}
