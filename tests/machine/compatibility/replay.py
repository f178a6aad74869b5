"""Apply logs with whichever build is on the path, and print the resulting states.

Input: one line of JSON with overrides for `bounds`, then one log per line.
Output: one line for each log, with the digest, the snapshot and a hash of all events. From
level 4 on, the hash includes the memory charged after each entry, which decides later rejections.

This also runs under the released builds, so it may use only names that exist there.
"""

import hashlib
import json
import sys

import msgspec

from raftcoord import commands
from raftcoord.commands import bounds
from raftcoord.errors import RaftcoordError
from raftcoord.machine import Machine

BUDGETED = 4


def slug_of(error: RaftcoordError) -> str:
    """Stand in for an error in an event, because its message may be reworded."""
    return error.slug


def owner_of_bound(name: str) -> object:
    """Return the class or module that declares a bound. Before 0.3.0, all are in `bounds`."""
    classes = [kind for kind_name, kind in vars(commands).items() if kind_name.endswith("Bounds")]
    (owner,) = (owner for owner in (bounds, *classes) if hasattr(owner, name))
    return owner


if __name__ == "__main__":
    for name, value in json.loads(sys.stdin.readline()).items():
        setattr(owner_of_bound(name), name, value)
    for line in sys.stdin:
        machine, events = Machine(), hashlib.sha256()
        for text in line.split():
            index, term, time, payload = text.split(",")
            applied = machine.apply(int(index), int(term), int(time), bytes.fromhex(payload))
            events.update(msgspec.msgpack.encode(applied.events, enc_hook=slug_of))
            if machine.level >= BUDGETED:
                events.update(b"%d" % machine.budget.used)
        print(machine.digest(), b"".join(machine.pack()).hex(), events.hexdigest())
