"""A client's access to its process: the background loop, sockets, and the process's name and end.

The simulation supplies its own environment and runs the rest of the client unchanged. It also
replaces the functions of `clock` and `jitter`, which all clients of a process share.
"""

from __future__ import annotations

import os
import socket
from typing import TYPE_CHECKING, Final

from raftcoord.client.runtime import exits
from raftcoord.client.runtime.background import Background

if TYPE_CHECKING:
    import aiohttp

MAX_HOSTNAME: Final = 100


class Environment:
    """The environment of a client in a real process."""

    def new_background(self) -> Background:
        """Create the loop in which a client renews its leases and cleans up."""
        return Background(on_first_job=exits.note_use)

    def new_connector(self) -> aiohttp.BaseConnector:
        """Create the source of a client's sockets in the running loop."""
        # It is already loaded; see `nodes._load_dialer`.
        from raftcoord.client.runtime.connector import new_connector

        return new_connector()

    def process(self) -> tuple[str, int]:
        """Return the host name and the process id, as other clients see them."""
        return socket.gethostname()[:MAX_HOSTNAME], os.getpid()

    def release_at_exit(self, holder: exits.SessionOwner) -> None:
        """End a client's sessions when the process ends."""
        exits.add(holder)


REAL: Final = Environment()
