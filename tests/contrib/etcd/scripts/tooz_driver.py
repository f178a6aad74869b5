"""Use a lock, a group and a watch of the group as two members. The argument is tooz's URL."""

import sys

from tooz.coordination import get_coordinator


def main(url: str) -> None:
    first, second = (get_coordinator(url, name) for name in (b"first", b"second"))
    first.start()
    second.start()

    with first.get_lock(b"report"):
        assert not second.get_lock(b"report").acquire(blocking=False)
    with second.get_lock(b"report")(blocking=False):
        assert not first.get_lock(b"report").acquire(blocking=False)

    joined, left = [], []
    first.join_group_create(b"workers")
    first.watch_join_group(b"workers", lambda event: joined.append(event.member_id))
    first.watch_leave_group(b"workers", lambda event: left.append(event.member_id))
    second.join_group(b"workers", {"cores": 2}).get()
    first.run_watchers()
    assert first.get_members(b"workers").get() == {b"first", b"second"}
    assert first.get_member_capabilities(b"workers", b"second").get() == {"cores": 2}
    second.stop()
    first.run_watchers()
    assert (joined, left) == ([b"second"], [b"second"])
    first.stop()


if __name__ == "__main__":
    main(sys.argv[1])
