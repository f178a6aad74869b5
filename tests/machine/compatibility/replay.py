"""Apply logs with whichever build is on the path, and print the resulting states.

Input: one line of JSON with overrides for `bounds`, then one log per line.
Output: the digest and snapshot of each log, one line each.

This also runs under the released build, so it may use only names that exist there.
"""

import json
import sys

from raftcoord.commands import bounds
from raftcoord.machine import Machine

if __name__ == "__main__":
    for name, value in json.loads(sys.stdin.readline()).items():
        setattr(bounds, name, value)
    for line in sys.stdin:
        machine = Machine()
        for text in line.split():
            index, term, time, payload = text.split(",")
            machine.apply(int(index), int(term), int(time), bytes.fromhex(payload))
        print(machine.digest(), b"".join(machine.pack()).hex())
