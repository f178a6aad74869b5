"""Paths and ports of a local cluster and its nodes."""

from __future__ import annotations

import errno
import os
import random
import shlex
import socket
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from raftcoord.local.errors import ClusterError
from raftcoord.shared import system

HOST = "127.0.0.1"
PEER_OFFSET = 10_000
"""Default distance from a node's HTTP port to its peer port."""
DEFAULT_PORT = 8080
DEFAULT_NODES, MOST_NODES = 3, 9
MAX_PORT = 65_535
LAST_PORT = MAX_PORT - PEER_OFFSET - MOST_NODES
"""Highest base port that leaves room for the default peer ports of any number of nodes."""
PORT_STEP = 10
"""Distance between the base ports that `free_port` chooses from."""


@dataclass(frozen=True)
class Launcher:
    """The program through which the user manages the cluster.

    Attributes:
        typed: the words that start it in a shell, for hints.
        module: the words that start it after `python -m`.
        default_folder: the data folder without --data; may be relative to the working directory.
    """

    typed: str
    module: tuple[str, ...]
    default_folder: Path


INSTALLED = Launcher("raftcoord local", ("raftcoord", "local"), Path(".cluster"))


@dataclass(frozen=True)
class NodeLayout:
    """Paths and addresses of one node.

    Attributes:
        port: the HTTP port.
        secure: whether the node uses TLS.
        moved_data: its data folder, if that is not in the cluster's folder.
        peer_offset: distance from the HTTP port to the peer port; may be negative.
    """

    number: int
    folder: Path
    port: int
    secure: bool = False
    moved_data: Path | None = None
    peer_offset: int = PEER_OFFSET

    @property
    def id(self) -> str:
        return f"n{self.number}"

    @property
    def data(self) -> Path:
        return self.moved_data or self.folder / self.id

    @property
    def config(self) -> Path:
        return self.folder / f"{self.id}.toml"

    @property
    def log(self) -> Path:
        return self.folder / f"{self.id}.log"

    @property
    def peer_port(self) -> int:
        return self.port + self.peer_offset

    @property
    def http(self) -> str:
        return f"{HOST}:{self.port}"

    @property
    def peer(self) -> str:
        return f"{HOST}:{self.peer_port}"

    @property
    def url(self) -> str:
        return f"{'https' if self.secure else 'http'}://{self.http}"

    def has_journal(self) -> bool:
        """Return whether initialization is complete. The journal is written last.

        Raises ClusterError if it cannot tell.
        """
        return any(not name.endswith(".tmp") for name in _files_below(self.data / "journal"))

    def has_data(self) -> bool:
        """Return whether the node has stored anything besides its lock file and temporary files.

        Raises ClusterError if it cannot tell.
        """
        return any(not name.endswith(".tmp") and name != "lock" for name in _files_below(self.data))


def _files_below(folder: Path) -> Iterator[str]:
    """Yield the names of all files. Raises ClusterError for a folder that cannot be read."""

    def check(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError | NotADirectoryError):
            raise ClusterError(f"{error.filename} cannot be read: {error.strerror}") from error

    for _, _, names in os.walk(folder, onerror=check):
        yield from names


@dataclass(frozen=True)
class ClusterLayout:
    """The files that belong to the cluster as a whole, and the hints that refer to it."""

    folder: Path
    launcher: Launcher = INSTALLED

    @property
    def lock(self) -> Path:
        return self.folder / "lock"

    @property
    def state(self) -> Path:
        return self.folder / "state.json"

    @property
    def settings(self) -> Path:
        """Return the optional file with settings that the user adds to all nodes."""
        return self.folder / "settings.toml"

    @property
    def gitignore(self) -> Path:
        return self.folder / ".gitignore"

    @property
    def secret(self) -> Path:
        return self.folder / "secret"

    @property
    def callback_secret(self) -> Path:
        """Return the key that signs callbacks. Loopback callbacks are enabled while it exists."""
        return self.folder / "callback-secret"

    @property
    def backup(self) -> Path:
        """Return the backup file that is being restored."""
        return self.folder / "backup.snap"

    @property
    def log(self) -> Path:
        return self.folder / "cluster.log"

    @property
    def running(self) -> Path:
        return self.folder / "running.json"

    @property
    def certificates(self) -> Path:
        """Return the folder with the nodes' certificates and their CA."""
        return self.folder / "tls"

    @property
    def new_certificates(self) -> Path:
        """Return the temporary folder in which certificates are generated."""
        return self.folder / "tls.new"

    @property
    def authority(self) -> Path:
        return self.certificates / "ca.pem"

    def nodes(
        self, count: int, port: int, *, secure: bool = False, peer_offset: int = PEER_OFFSET
    ) -> list[NodeLayout]:
        return [
            NodeLayout(number, self.folder, port + number - 1, secure, peer_offset=peer_offset)
            for number in range(1, count + 1)
        ]

    def command(self, words: str) -> str:
        """Format a command line for this cluster.

        The path is absolute, because the user's working directory may differ from the supervisor's.
        """
        data = "" if self._is_default() else f" --data {shlex.quote(str(self.folder))}"
        return f"{self.launcher.typed} {words}{data}"

    def elsewhere(self) -> str:
        """Return advice to append to a message if the user may be in the wrong folder, or ""."""
        default = self.launcher.default_folder
        if default.is_absolute() or not self._is_default() or self.state.exists():
            return ""
        return (
            "; if you started a cluster in another folder, run this command there, or add"
            f" --data FOLDER/{default}"
        )

    def _is_default(self) -> bool:
        return self.folder == self.launcher.default_folder.absolute()

    def shown(self) -> str:
        """Return the folder's path for messages, relative to the working directory if possible."""
        try:
            return str(self.folder.relative_to(Path.cwd()))
        except ValueError:
            return str(self.folder)


def check_ranges(nodes: list[NodeLayout]) -> None:
    """Raise ClusterError if the nodes' ports exceed the highest one, or their ranges overlap."""
    first = nodes[0]
    last = nodes[-1]
    peers_option = f"--peers-port, which defaults to {PEER_OFFSET} above --port"
    for port, option in ((last.port, "--port"), (last.peer_port, peers_option)):
        if port > MAX_PORT:
            raise ClusterError(
                f"{last.id} would need port {port}, but the highest is {MAX_PORT}; choose a lower"
                f" {option}"
            )
    if abs(first.peer_offset) < len(nodes):
        raise ClusterError(
            f"the ports for callers, from {first.port}, overlap those for peers, from"
            f" {first.peer_port}; choose a --port and a --peers-port that differ by at least"
            f" {len(nodes)}"
        )


def check_ports(nodes: list[NodeLayout], advice: str, peers_advice: str | None = None) -> None:
    """Raise ClusterError for the first port that is in use, or cannot be used.

    Args:
        advice: the end of the message.
        peers_advice: replaces `advice` if that port is a peer port.
    """
    for node in nodes:
        for port, use, remedy in (
            (node.port, "callers", advice),
            (node.peer_port, "peers", peers_advice or advice),
        ):
            if (error := _bind_error(port)) is None:
                continue
            problem = f"cannot be used ({error.strerror})"
            if error.errno == errno.EADDRINUSE:
                problem = "is in use by another program"
            raise ClusterError(
                f"port {port}, which {node.id} needs for its {use}, {problem}; {remedy}"
            )


def is_free(port: int) -> bool:
    """Return whether a server can listen on a port without taking another program's connections."""
    return _bind_error(port) is None


def _bind_error(port: int) -> OSError | None:
    # With SO_REUSEADDR, macOS lets 127.0.0.1 share a port with a listener on all addresses.
    for host in (HOST,) if system.LINUX else (HOST, ""):
        with socket.socket() as probe:
            # Like a server, ignore connections in TIME_WAIT.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((host, port))
            except OSError as error:
                return error
    return None


def free_port(count: int) -> int:
    """Return a base port for `count` nodes, such that all their ports are free.

    Other callers of this function do not get these ports until this process exits, even while a
    node is down.
    """
    assert count <= MOST_NODES < PORT_STEP
    for _ in range(200):
        # Both ranges lie below the ports that outgoing connections get (32,768 on Linux).
        port = random.randrange(11_000, 21_000, PORT_STEP)
        numbers = range(port, port + count)
        if _reserve(port) and all(is_free(one) and is_free(one + PEER_OFFSET) for one in numbers):
            return port
    raise ClusterError("no free ports were found on 127.0.0.1; stop the programs that use them")


def accept_copy(data: Path) -> None:
    """Let a node start on this folder even if it is a copy that may lack the last writes.

    Only for the nodes of `local` and `--dev`, whose folders get cached or zipped at any time.
    `raftcoord.consensus.storage.marks` writes these files.
    """
    for mark in (*data.glob("journal/running-*"), *data.glob("journal/stopped-*")):
        with suppress(OSError):  # the node reports a folder that it cannot write
            mark.unlink()


def _reserve(port: int) -> bool:
    """Reserve a base port until this process exits, by binding the UDP port with that number."""
    sign = socket.socket(type=socket.SOCK_DGRAM)
    try:
        sign.bind((HOST, port))
    except OSError:
        sign.close()
        return False
    _reserved.append(sign)
    return True


_reserved: list[socket.socket] = []
