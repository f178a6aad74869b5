"""Detection of forked children.

The client compares process ids, because servers that fork in C, such as uWSGI, skip the hooks of
`os.register_at_fork`.
"""

import os

from raftcoord.client.errors import Misused


def check_process(creator: int) -> None:
    """Raise Misused unless `creator`, the id of the process that made an object, is this one's."""
    if os.getpid() != creator:
        text = "the object belongs to the parent of this forked process; create a new one"
        raise Misused(text, reason="forked")
