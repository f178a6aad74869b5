"""The list of fuzz targets."""

from collections.abc import Callable
from typing import NamedTuple

from hypothesis import strategies as st

from tests.fuzz import api, data, peers


class Target(NamedTuple):
    """A strategy for almost valid inputs, and a check that must hold for any input."""

    inputs: st.SearchStrategy[bytes]
    check: Callable[[bytes], None]


TARGETS = {
    "handshake": Target(peers.HANDSHAKES, peers.handshake),
    "hello": Target(peers.HELLOS, peers.hello),
    "frames": Target(peers.FRAMES, peers.frames),
    "connection": Target(peers.CONNECTIONS, peers.connection),
    "json": Target(api.plays(packed=False), api.http),
    "msgpack": Target(api.plays(packed=True), api.http),
    "stream": Target(api.STREAMS, api.stream),
    "entry": Target(data.ENTRIES, data.entry),
    "state": Target(data.states(), data.state),
    "snapshot": Target(data.SNAPSHOTS, data.snapshot),
}
