"""Cluster time: integer milliseconds that only the leader advances, through the log.

A leader's clock starts when its no-op is applied. It starts at the machine's time or at the last
time in the previous leader's heartbeats, whichever is later, and then follows the monotonic clock.

One reading advances it by at most `MAX_STEP`. A paused leader (SIGSTOP, a suspended machine)
therefore reads the keepalives waiting in its sockets before it expires any session.
"""

MAX_STEP = 500
"""Milliseconds one reading may add."""


class ClusterClock:
    """The leader's source of cluster time. Readings never decrease."""

    def __init__(self) -> None:
        self._time = 0
        self._read_at = 0.0

    def start(self, time: int, now: float) -> None:
        """Set the cluster time to `time` ms at the monotonic time `now`, in seconds."""
        self._time = time
        self._read_at = now

    def read(self, now: float) -> int:
        """Return the cluster time in ms at the monotonic time `now`, in seconds."""
        elapsed = int((now - self._read_at) * 1000)
        if elapsed > MAX_STEP:
            self._time += MAX_STEP
            self._read_at = now
        elif elapsed > 0:
            # Carry fractions of a millisecond over to the next reading.
            self._time += elapsed
            self._read_at += elapsed / 1000
        return self._time
