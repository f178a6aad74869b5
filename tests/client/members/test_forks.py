"""Rings and members in a child of a server that forks without Python's hooks, as uWSGI does."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.client.harness import WAIT_TIMEOUT, InspectedCluster
from tests.project.runner import ROOT

PROGRAM = """
import asyncio, os, sys, time, traceback
os.register_at_fork = lambda **hooks: None  # for the modules that are not imported yet
from raftcoord.client import AsyncClient, Client, Misused
from raftcoord.client.runtime import jitter

def refused(use):
    try:
        result = use()
        if asyncio.iscoroutine(result):
            asyncio.run(result)
    except Misused as error:
        return error.fields["reason"] == "forked"
    return False

def child():
    assert member.range_of("key") is None
    parents = member.serving("key").__enter__, member.leave, member.drain, member.update
    assert all(map(refused, parents))
    assert all(map(refused, (async_member.leave, async_grant.release, watch.ready)))
    asyncio.run(idle.close())
    with Client(sys.argv[1]) as other, other.ring("r").join("new"):
        assert "new" in ring.members()
        assert "new" in asyncio.run(async_ring.members())
    client.close()
    asyncio.run(async_client.close())

async def prepare():
    global async_member, async_grant, watch
    await async_ring.members()
    async_member = await async_client.ring("other").join("m")
    async_grant = await async_client.lock("a").acquire()
    watch = async_client.watch()
    await idle.once("job", "before")

client = Client(sys.argv[1])
async_client, idle = AsyncClient(sys.argv[1]), AsyncClient(sys.argv[1])
ring, async_ring = client.ring("r"), async_client.ring("r")
ring.configure(handoff=True)
member = ring.join("old")
while not member.range_of("key"):
    time.sleep(0.01)
loop = asyncio.new_event_loop()
loop.run_until_complete(prepare())
reading, writing = os.pipe()
if not os.fork():
    try:
        os.write(writing, b"%r" % jitter.uniform(0, 1))
        child()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
assert os.wait()[1] == 0
assert float(os.read(reading, 100)) != jitter.uniform(0, 1)
assert "old" in ring.members() and not member.lost.is_set()
assert loop.run_until_complete(idle.once("job", "after"))
assert loop.run_until_complete(async_grant.release())
loop.run_until_complete(async_client.close())
loop.run_until_complete(idle.close())
"""


def test_a_child_reloads_rings_and_leaves_its_parents_objects_alone(
    cluster: InspectedCluster,
) -> None:
    subprocess.run(
        [sys.executable, "-c", PROGRAM, cluster.address],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        timeout=WAIT_TIMEOUT,
        check=True,
    )
