"""Run a command, and wait for its orphans too, so that `time` counts their processor time.

The simulation's workers are children of the fork server of `multiprocessing`, which outlives the
command. Do not run tests in this way: some of them depend on init adopting an orphan.
"""

import ctypes
import os
import signal
import subprocess
import sys
from contextlib import suppress

PR_SET_CHILD_SUBREAPER = 36

ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
# The command gets this signal too. If this process exited first, `timeout` would never kill it.
signal.signal(signal.SIGTERM, lambda *_: None)
status = subprocess.call(sys.argv[1:])
with suppress(ChildProcessError):
    while True:
        os.wait()
sys.exit(status)
