"""Program that uses tooz behind a proxy that loses the first response to each request."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tooz import coordination

from raftcoord.testing import MemoryCluster
from tests.client.proxy import FaultyProxy


def main() -> None:
    """Call each method of a coordinator, and check its result."""
    with MemoryCluster() as cluster, FaultyProxy(cluster.address) as proxy:
        one = coordination.get_coordinator(f"raftcoord://{proxy.address}", b"one")

        def check(call: Callable[[], Any], wanted: Any) -> None:
            proxy.fail_first("error page")
            found = call()
            found = found.get() if hasattr(found, "get") else found
            assert found == wanted, (call, found, wanted)

        check(lambda: one.start(start_heart=False), None)
        check(lambda: one.create_group(b"g"), None)
        check(lambda: one.join_group(b"g", b"able"), None)
        check(lambda: one.get_members(b"g"), {b"one"})
        check(lambda: one.update_capabilities(b"g", b"abler"), None)
        check(lambda: one.get_member_capabilities(b"g", b"one"), b"abler")
        one.watch_elected_as_leader(b"g", lambda event: None)
        check(one.run_elect_coordinator, None)
        check(lambda: one.get_leader(b"g"), b"one")
        check(lambda: one.stand_down_group_leader(b"g"), True)
        lock = one.get_lock(b"l")
        check(lambda: lock.acquire(blocking=False), True)
        check(lock.release, True)
        check(lock.acquire, True)
        check(lock.break_, True)
        check(lambda: one.leave_group(b"g"), None)
        check(lambda: one.delete_group(b"g"), None)
        check(one.get_groups, [])
        check(one.stop, None)


if __name__ == "__main__":
    main()
