"""Detection of a stream's client that has gone without closing its connection.

aiohttp's own heartbeat schedules a callback for each read, and computes a new deadline in it. Here
a read only records its time, and a timer looks at that.
"""

import asyncio
from math import ceil

from raftcoord.server.connections.connection import Connection

SILENCE = 15.0
"""Seconds without input after which the node sends a ping."""
PONG_TIMEOUT = SILENCE / 2
"""Seconds after a ping within which some input must arrive."""
_PING = b"\x89\x00"  # RFC 6455 §5.5.2


class Heartbeat:
    """The timer that pings a silent client, and disconnects it if it stays silent.

    Any input counts, because a client cannot send a pong in the middle of a large frame.
    """

    def __init__(self, connection: Connection, transport: asyncio.Transport) -> None:
        self._connection = connection
        self._transport = transport
        self._loop = connection.loop
        self._wait_for_silence()

    def stop(self) -> None:
        """Cancel the timer."""
        self._timer.cancel()

    def _wait_for_silence(self) -> None:
        # Whole seconds let the timers of thousands of streams share a wake-up, and let a client
        # with the same interval ping first.
        heard_at = self._connection.heard_at
        self._timer = self._loop.call_at(ceil(heard_at + SILENCE), self._ping_if_silent, heard_at)

    def _ping_if_silent(self, since: float) -> None:
        if self._connection.heard_at > since:
            self._wait_for_silence()
        elif not self._transport.is_closing():
            self._transport.write(_PING)
            deadline = ceil(self._loop.time() + PONG_TIMEOUT)
            self._timer = self._loop.call_at(deadline, self._disconnect_if_silent, since)

    def _disconnect_if_silent(self, since: float) -> None:
        if self._connection.heard_at > since:
            self._wait_for_silence()
        else:
            self._transport.abort()
