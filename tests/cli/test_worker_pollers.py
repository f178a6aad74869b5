"""`raftcoord worker` as the host of pollers. tests/contrib/sql has those with a database."""

import time
from urllib.parse import quote

import pytest

from raftcoord.client import Saga
from raftcoord.client.extensions import request
from raftcoord.errors import Forbidden
from raftcoord.testing.plugin import raftcoord_client, raftcoord_cluster
from tests.cli.workers import workers_in
from tests.client.transport.helpers import begin
from tests.cluster.harness import wait_for

__all__ = ["raftcoord_client", "raftcoord_cluster"]
pytestmark = pytest.mark.slow
APP = """
import asyncio, os, pathlib, threading, time
from raftcoord import Poller, Saga

plain, coroutines = Poller("plain", pause=0.05), Poller("coroutines", pause=0.05)
empty, twin = Poller("empty", pause=1), Poller("plain", pause=1)
twin.poll(print)
order = Saga("order")
order.step(lambda message: None, name="first")
for poller in plain, coroutines:
    poller.keys(lambda: range(int(os.environ.get("KEYS", 1))))

def note(event, tenant):
    with open("events", "a") as events:
        events.write(f"{event} {tenant.ring} {tenant.key} {os.getpid()}\\n")

def must_wait():
    return "HANG" in os.environ and not pathlib.Path("go").exists()

@plain.poll
def block(tenant):
    assert asyncio._get_running_loop() is None
    note("begin", tenant)
    while must_wait():
        time.sleep(0.01)
    note("end", tenant)

@coroutines.poll
async def suspend(tenant):
    note("begin", tenant)
    while must_wait():
        await asyncio.sleep(0.01)
    note("end", tenant)
"""
both_kinds = pytest.mark.parametrize("ring", ["plain", "coroutines"])


@pytest.fixture
def start(tmp_path, raftcoord_cluster):
    (tmp_path / "app.py").write_text(APP)
    with workers_in(tmp_path, raftcoord_cluster.address) as start:
        yield start


@pytest.fixture
def events(tmp_path):
    """Provide a function that returns each event so far, as its name, ring, key and process."""
    (path := tmp_path / "events").touch()
    return lambda: [tuple(line.split()) for line in path.read_text().split("\n")[:-1]]


def test_pollers_of_both_kinds_run_beside_a_saga(start, events, raftcoord_client):
    order = Saga("order")
    order.step(print, name="first")
    worker = start("app:plain", "app:order", "app:coroutines", KEYS="3")
    assert order.start(raftcoord_client).wait(60) == "commit"
    wait_for(lambda: len({it[1:3] for it in events() if it[0] == "end"}) == 6, "each key's round")
    worker.stop()
    assert worker.process.wait(60) == 0
    assert "the running steps and rounds get" in worker.log()


@both_kinds
def test_concurrency_limits_the_rounds(start, events, ring):
    start(f"app:{ring}", "--concurrency", "3", KEYS="9", HANG="1")
    wait_for(lambda: len(events()) >= 3, "the rounds")
    time.sleep(0.5)
    assert len(events()) == 3


@both_kinds
def test_after_sigterm_a_round_ends_before_its_key_moves(
    start, events, tmp_path, raftcoord_client, ring
):
    old = start(f"app:{ring}", HANG="1")
    wait_for(events, "the first round")
    old.stop()
    new = start(f"app:{ring}")
    wait_for(lambda: len(raftcoord_client.ring(ring).members()) == 2, "the second member")
    time.sleep(0.5)
    (tmp_path / "go").touch()
    assert old.process.wait(60) == 0
    # The cluster's time stands still, so only a handover can move the key.
    wait_for(lambda: len(events()) > 2, "the new worker's round")
    first, second = str(old.process.pid), str(new.process.pid)
    assert [it[::3] for it in events()[:3]] == [("begin", first), ("end", first), ("begin", second)]


@both_kinds
def test_a_hanging_round_keeps_its_key_beyond_the_stop_timeout(
    start, events, raftcoord_client, ring
):
    worker = start(f"app:{ring}", "--stop-timeout", "300ms", HANG="1")
    wait_for(events, "the round")
    worker.stop()
    assert worker.process.wait(20) == 1
    assert "rounds or requests were still running after 0.3 s" in worker.log()
    assert len(raftcoord_client.ring(ring).members()) == 1


@both_kinds
def test_a_removed_member_ends_its_worker_with_an_error(start, events, raftcoord_client, ring):
    worker = start("app:plain", "app:coroutines", "app:order")
    wait_for(lambda: len({it[1] for it in events()}) == 2, "both pollers")
    (member,) = raftcoord_client.ring(ring).members()
    request(raftcoord_client, "DELETE", f"/v1/rings/{ring}/members/{quote(member, safe='')}")
    assert worker.process.wait(60) not in (0, 1)
    assert f"was removed from the ring of poller {ring}; restart" in worker.log()
    assert "Traceback" not in worker.log()


@both_kinds
def test_a_poller_needs_only_the_rule_to_write_its_ring(start, events, raftcoord_cluster, ring):
    with raftcoord_cluster.client(credential=begin(raftcoord_cluster)) as root:

        def start_with(verb):
            rule = {"verb": verb, "kind": "rings", "prefix": ring}
            request(root, "PUT", f"/v1/roles/{verb}", {"rules": [rule]})
            request(root, "PUT", f"/v1/identities/{verb}", {"roles": [verb]})
            issued = request(root, "POST", f"/v1/identities/{verb}/credentials").value
            return start(f"app:{ring}", RAFTCOORD_CREDENTIAL=issued["credential"])

        refused = start_with("read")
        assert refused.process.wait(60) == Forbidden.exit_code
        assert f"'write rings {ring}'" in refused.log()
        assert ("Traceback" in refused.log(), events()) == (False, [])
        allowed = start_with("write")
        wait_for(events, "a round")
        members = root.ring(ring).members
        wait_for(lambda: [it["meta"]["poller"]["keys"] for it in members().values()] == [1], "it")
        allowed.stop()
        assert (allowed.process.wait(60), len(allowed.log().splitlines())) == (0, 2), allowed.log()


@pytest.mark.parametrize(
    ("name", "cause"),
    [
        ("app", "is not MODULE:SAGA or MODULE:POLLER"),
        ("app:plane", "its sagas: order; its pollers: plain, coroutines, empty"),
        ("app:block", "is a function, not a Saga or a Poller"),
        ("app:empty", "app:empty: poller 'empty' has no poll function"),
        ("app:twin", "app:plain and app:twin are both named 'plain'"),
    ],
)
def test_a_wrong_name_fails_at_once(start, name, cause):
    worker = start("app:plain", name)
    assert worker.process.wait(60) == 64
    assert cause in worker.log()
    assert "Traceback" not in worker.log()
