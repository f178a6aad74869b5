"""First start with `serve --auto`: the file and the connections for `rules.founding`.

A waiting node presents boot number 0 in the handshake, and a node with a journal at least 1. A
running peer of any version is thus recognized without a message.
"""

import asyncio
import logging
from contextlib import closing, suppress
from zlib import crc32

import msgspec

from raftcoord.consensus.bootstrap import startup
from raftcoord.consensus.environment import Disk, Environment
from raftcoord.consensus.messages import AnyMessage
from raftcoord.consensus.rules.founding import Running, Waiting, next_step
from raftcoord.consensus.settings import NodeSettings
from raftcoord.consensus.transport.peers import PeerNode, peer_node
from raftcoord.consensus.transport.tls import Contexts
from raftcoord.errors import ConfigInvalid, DataDamaged

_log = logging.getLogger("raftcoord.node")

LOG_INTERVAL = 10.0
"""Seconds between two log lines about the members that this node waits for."""


class Founding:
    """Node without a journal that waits until it may found or join a cluster.

    The caller must hold the folder's lock.

    Raises:
        ConfigInvalid: there is only one initial member.
        DataDamaged: the state of an earlier attempt is corrupt.
    """

    def __init__(
        self, settings: NodeSettings, environment: Environment, tls: Contexts | None
    ) -> None:
        self._settings, self._environment = settings, environment
        self._initial = startup.initial_members(settings)
        require_peers(settings)
        self._path = startup.founding_path(settings)
        # Store a loaded state too: its writer may have died before it synced the folder.
        stored = _load(environment.disk, self._path)
        self._store(stored or Waiting(startup.new_incarnation(environment)))
        self._peers: dict[str, Waiting | Running] = {}
        self._changed = asyncio.Event()
        self._net = startup.peer_transport(
            settings,
            environment,
            tls,
            incarnation=self._state.incarnation,
            boot=0,
            on_wake=self._changed.set,
            shape=AnyMessage | Waiting,
        )
        self._net.setOnNodeConnectedCallback(self._connected)
        self._net.setOnNodeDisconnectedCallback(lambda node: self._peers.pop(node.id, None))
        self._net.setOnMessageReceivedCallback(self._received)

    async def run(self) -> None:
        """Wait for the decision without a time limit, and write the journal's first file."""
        settings = self._settings
        with closing(self._net):
            startup.dial_configured(settings, self._net)
            await startup.listen(settings, self._net)
            _log.info("%s has no data and contacts the initial members", settings.id)
            while True:
                step = next_step(settings.id, self._state, self._initial, self._peers)
                if not isinstance(step, Waiting):
                    break
                if step == self._state:
                    await self._wait_for_change()
                else:
                    self._store(step)
                    self._report(*self._net.connected)
        first = self._state.proposal if step == "found" else None
        _log.info("%s %ss the cluster %s", settings.id, step, settings.cluster)
        startup.create_journal(settings, self._environment, self._state.incarnation, first)

    async def _wait_for_change(self) -> None:
        self._changed.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(LOG_INTERVAL):
                await self._changed.wait()
                return
        unreached = ", ".join(self._net.unreached())
        _log.warning(
            "%s waits for one running member, or for all initial members to agree; %s",
            self._settings.id,
            f"not reached: {unreached}" if unreached else "compare their member lists and logs",
        )

    def _connected(self, node: PeerNode) -> None:
        link = self._net.connection(node.id)
        if link is not None and link.boot:
            self._peers[node.id] = Running(link.origin)
        else:
            self._report(node.id)

    def _received(self, node: PeerNode, message: object) -> None:
        if isinstance(message, Waiting):
            self._peers[node.id] = message

    def _report(self, *names: str) -> None:
        for name in names:
            self._net.send(peer_node(name), self._state)
        self._net.flush()

    def _store(self, state: Waiting) -> None:
        disk, temporary = self._environment.disk, f"{self._path}.tmp"
        payload = msgspec.msgpack.encode(state)
        if disk.exists(temporary):
            disk.remove(temporary)
        with closing(disk.open(temporary, create=True)) as file:
            file.write(crc32(payload).to_bytes(4) + payload)
            file.sync()
        disk.rename(temporary, self._path)
        disk.sync_dir(self._settings.data)
        self._state = state


def require_peers(settings: NodeSettings) -> None:
    """Raise ConfigInvalid if this node is the only initial member."""
    if startup.initial_members(settings).keys() == {settings.id}:
        raise ConfigInvalid(
            "--auto needs at least two initial members, because a single node cannot tell a"
            " first start from lost data: use --init once",
            field="auto",
        )


def _load(disk: Disk, path: str) -> Waiting | None:
    if not disk.exists(path):
        return None
    with closing(disk.open(path)) as file:
        data = file.read(0, file.size())
    if data[:4] == crc32(data[4:]).to_bytes(4):
        with suppress(msgspec.DecodeError):
            return msgspec.msgpack.decode(data[4:], type=Waiting)
    raise DataDamaged(f"{path} is damaged", file=path, offset=0)
