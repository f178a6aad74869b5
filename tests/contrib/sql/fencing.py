"""The verdict of a fence on a grant alone."""

import sqlite3
from contextlib import closing, suppress

from raftcoord.client import GuardFailed
from raftcoord.contrib import sql


def passes(grant):
    """Return whether the fence of an empty database accepts the grant."""
    with closing(sqlite3.connect(":memory:")) as db, suppress(GuardFailed):
        sql.fence(db, grant)
        return True
    return False
