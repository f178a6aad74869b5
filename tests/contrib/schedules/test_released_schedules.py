"""Schedulers of a release and of this build share their keys, so no run starts twice."""

from datetime import UTC, datetime

from raftcoord.client import Client
from raftcoord.contrib.schedules import Claim, job_key, schedule_prefix
from raftcoord.testing import MemoryCluster
from tests.released import LATEST, V0_3_0, Release, each_of, output_of, released_build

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
CLAIM_FIRST_RUN = """
import json, sys
from datetime import datetime
from raftcoord.client import Client
from raftcoord.contrib.schedules import Claim, job_key, schedule_prefix
with Client(sys.argv[1]) as client:
    claims = [Claim(client, job_key(schedule_prefix("shop"), job)) for job in sys.argv[3:]]
    print(json.dumps([claim.write(datetime.fromisoformat(sys.argv[2])) for claim in claims]))
"""
JOBS = "plain", "50%\n/é", "é" * 2_000
LAST_RUN = datetime(2020, 1, 2, 3, 4, 5, 6, UTC)


@each_of(V0_3_0, LATEST)
def test_this_build_continues_from_the_last_run_of_a_release(
    release: Release, raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    arguments = raftcoord_cluster.address, LAST_RUN.isoformat(), *JOBS
    assert all(output_of(released_build(release), "-c", CLAIM_FIRST_RUN, *arguments))
    claims = [Claim(raftcoord_client, job_key(schedule_prefix("shop"), job)) for job in JOBS]
    assert {claim.read(datetime.now(UTC)) for claim in claims} == {LAST_RUN}


def test_the_latest_release_continues_from_the_last_run_of_this_build(
    raftcoord_cluster: MemoryCluster, raftcoord_client: Client
) -> None:
    claims = [Claim(raftcoord_client, job_key(schedule_prefix("shop"), job)) for job in JOBS]
    assert all(claim.write(LAST_RUN) for claim in claims)
    for job in JOBS:
        other = Claim(raftcoord_client, job_key(schedule_prefix("shop"), job))
        other.read(LAST_RUN)
        assert other.write_rule("changed", since=LAST_RUN.replace(month=6))
    release = released_build(LATEST)
    assert all(output_of(release, "-c", CLAIM_NEXT_YEAR, raftcoord_cluster.address, *JOBS))
    assert {claim.read(datetime.now(UTC)) for claim in claims} == {LAST_RUN.replace(year=2021)}
