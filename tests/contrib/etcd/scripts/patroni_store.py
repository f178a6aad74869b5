"""Use Patroni's store class as several members do, and kill raftcoord's leader.

Arguments: the `etcd3` section as JSON, with the leader as its only host; the leader's process id;
and the address of a follower. The identity must have access to the scope `demo` only.
"""

import json
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from patroni.dcs.etcd3 import Etcd3, PermissionDenied
from patroni.exceptions import DCSError
from patroni.postgresql.mpp import Null

PATIENCE = 60


def store(name: str, section: dict[str, Any], **changes: Any) -> Etcd3:
    timing = {"ttl": 300, "loop_wait": 1, "retry_timeout": 30}
    return Etcd3({"name": name, "scope": "demo", **timing, **section, **changes}, Null())


def watch_until(member: Etcd3, condition: Callable[[Any], object]) -> None:
    """Wait until the member's cache, which only its watch updates, meets a condition."""
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        with suppress(DCSError):
            if condition(member.get_cluster()):
                return
        member.watch(None, 0.1)
    raise TimeoutError("the change did not arrive")


def check_rejections(section: dict[str, Any]) -> None:
    with pytest.raises(SystemExit):
        store("east", section, password="wrong")
    # The store of patronictl has no watch, so it sends each read.
    other = store("", section | {"patronictl": True, "retry_timeout": 5}, scope="demo2")
    assert not other.set_config_value("{}")
    with pytest.raises(DCSError) as caught:
        other.get_cluster()
    assert isinstance(caught.value.__context__, PermissionDenied)


def main(section: dict[str, Any], leader: int, follower: str) -> None:
    check_rejections(section)
    east, west = store("east", section), store("west", section)
    assert east.initialize(sysid="1")
    assert not west.initialize(sysid="2")
    assert east.touch_member({"role": "primary"})
    assert east.attempt_to_acquire_leader()
    assert not west.attempt_to_acquire_leader()
    watch_until(west, lambda cluster: cluster.leader_name == "east")

    # A member that sees a newer term in a response than in its watch must restart the watch.
    north = store("north", section, hosts=[follower], use_proxies=True)
    assert north.get_cluster().leader_name == "east"
    os.kill(leader, signal.SIGKILL)
    assert not north.initialize(sysid="3")
    assert north.get_cluster().leader_name == "east"

    assert east.update_leader(east.get_cluster(), None)
    assert east.delete_leader(east.get_cluster().leader)
    watch_until(west, lambda cluster: cluster.leader is None)
    assert west.attempt_to_acquire_leader()
    watch_until(east, lambda cluster: cluster.leader_name == "west")
    assert east.delete_cluster()
    watch_until(west, lambda cluster: not cluster.initialize)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
