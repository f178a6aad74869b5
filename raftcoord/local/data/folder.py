"""The data folder of a local cluster: locking, crash-safe preparation, and removal."""

from __future__ import annotations

import json
import os
import secrets
import shutil
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from raftcoord.local.data.layout import (
    DEFAULT_NODES,
    DEFAULT_PORT,
    MOST_NODES,
    ClusterLayout,
    NodeLayout,
    check_ranges,
)
from raftcoord.local.data.lock import acquire
from raftcoord.local.data.settings import add_settings, read_settings
from raftcoord.local.data.state import State, write_whole
from raftcoord.local.errors import ClusterError
from raftcoord.local.processes import Identity
from raftcoord.shared.system import sync_folder

CONFIG = """\
[node]
id = "{node.id}"
data = "{node.id}"

[http]
host = "127.0.0.1"
port = {node.port}

[peers]
host = "127.0.0.1"
port = {node.peer_port}
secret_file = "secret"

[cluster]
name = "{cluster}"
"""
TLS = """
[tls]
cert_file = "tls/{node.id}.pem"
key_file = "tls/{node.id}.key"
ca_file = "tls/ca.pem"
clients_ca_file = "tls/ca.pem"
"""
CALLBACKS = """
[callbacks]
allow = ["http://localhost:*", "http://127.0.0.1:*", "http://[::1]:*"]
private = ["127.0.0.1/32", "::1/128"]
secret_file = "callback-secret"
"""
MEMBER = """
[cluster.members.{node.id}]
peer = "{node.peer}"
http = "{node.http}"
"""
GITIGNORE = """\
# The data and the secrets of a local raftcoord cluster.
*
"""


class DataFolder:
    """A data folder that this process has locked."""

    def __init__(self, places: ClusterLayout, lock: int) -> None:
        self.places = places
        self._lock = lock
        self.state: State | None = State.read(places.state)

    @property
    def known(self) -> State:
        assert self.state is not None, "the folder was not prepared"
        return self.state

    def nodes(self) -> list[NodeLayout]:
        return self.known.nodes(self.places)

    def trust(self) -> ssl.SSLContext | None:
        """Return the TLS context for requests to the nodes, or None if they use plain HTTP."""
        if not self.known.secure:
            return None
        try:
            return ssl.create_default_context(cafile=self.places.authority)
        except OSError as error:
            raise ClusterError(
                f"{self.places.authority} cannot be used ({error}); remove"
                f" {self.places.certificates} to have new certificates made"
            ) from error

    def write_holder(self, socket: str) -> None:
        """Write this process's identity and control socket into the lock file."""
        holder = {"socket": socket, **Identity.of(os.getpid()).as_json()}
        os.ftruncate(self._lock, 0)
        os.pwrite(self._lock, json.dumps(holder).encode(), 0)

    def settle(self, nodes: int | None, port: int | None, peers_port: int | None = None) -> State:
        """Check the options against the stored state and return it, or return a new, unsaved
        state."""
        state = self.state
        if state is None:
            strays = [
                node.id for node in self.places.nodes(MOST_NODES, DEFAULT_PORT) if node.has_data()
            ]
            if strays:
                raise ClusterError(
                    f"{self.places.shown()} holds data of {', '.join(strays)} but no state.json;"
                    " put that file back, or give another folder with --data"
                )
            state = State.fresh(nodes or DEFAULT_NODES, port or DEFAULT_PORT, peers_port)
            check_ranges(state.nodes(self.places))
            return state
        if state.wiping:
            raise ClusterError(
                f"a wipe of {self.places.shown()} was interrupted; finish it with"
                f" `{self.places.command('wipe --yes')}`"
            )
        if state.recovering is not None:
            number = state.recovering.removeprefix("n")
            raise ClusterError(
                f"a recovery of {self.places.shown()} was interrupted; finish it with"
                f" `{self.places.command(f'recover {number}')}`"
            )
        if nodes is not None and nodes != len(state.stages):
            raise ClusterError(
                f"{self.places.shown()} holds a cluster of {len(state.stages)} nodes, not of"
                f" {nodes}; leave --nodes out, or give another folder with --data"
            )
        for option, given, stored in (
            ("--port", port, state.port),
            ("--peers-port", peers_port, state.peers_port),
        ):
            if given is not None and given != stored:
                raise ClusterError(
                    f"the cluster in {self.places.shown()} was made with {option} {stored}; leave"
                    f" {option} out, or give another folder with --data for another cluster"
                )
        had_data = any(stage in ("made", "joining") for stage in state.stages.values())
        if had_data and not _any_has_data(self.nodes()):
            raise ClusterError(
                f"the nodes of {self.places.shown()} had data and all of it is gone; put it back,"
                f" or forget it with `{self.places.command('wipe --yes')}` and start empty"
            )
        return state

    def schedule_restore(self, state: State, backup: Path) -> None:
        """Schedule a restore from a backup. The cluster must not have data yet."""
        if any(node.has_journal() for node in state.nodes(self.places)):
            raise ClusterError(
                f"{self.places.shown()} holds a cluster already; a backup makes a new one: give"
                " another folder with --data"
            )
        # Copy the file, so that all nodes restore the same backup even after an interruption.
        copied = self.places.backup.with_suffix(".new")
        try:
            shutil.copyfile(backup, copied)
        except OSError as error:
            raise ClusterError(f"{backup} cannot be read: {error.strerror}") from error
        copied.replace(self.places.backup)
        state.restoring = True

    def note_restored(self) -> None:
        """Record that all nodes have restored the backup."""
        self.known.restoring = False
        self.save()
        self.places.backup.unlink(missing_ok=True)

    def prepare(self, state: State, *, callbacks: bool = False) -> None:
        """Write the nodes' secret, configurations and folders. Each step is durable before the
        next.

        Args:
            callbacks: enable loopback callbacks from now on.
        """
        self.state = state
        self.save()
        if not state.restoring:
            self.places.backup.unlink(missing_ok=True)
        _create_secret(self.places.secret)
        added = self.places.settings
        settings = read_settings(added)
        callbacks = callbacks or self.places.callback_secret.exists()
        if callbacks:
            if "callbacks" in settings:
                raise ClusterError(
                    f"{added} has its own [callbacks]; remove that section, or start without"
                    f" --callbacks and without the file {self.places.callback_secret}"
                )
            _create_secret(self.places.callback_secret)
        for node in self.nodes():
            members = "".join(MEMBER.format(node=other) for other in self.nodes())
            tls = TLS.format(node=node) if node.secure else ""
            config = CONFIG.format(node=node, cluster=state.cluster) + members + tls
            config += CALLBACKS if callbacks else ""
            write_whole(node.config, add_settings(config, settings, added))
        fresh = [node for node in self.nodes() if state.stages[node.id] == "new"]
        for node in fresh:
            node.data.mkdir(mode=0o700, exist_ok=True)
        if fresh:
            sync_folder(self.places.folder)
            for node in fresh:
                state.stages[node.id] = "begun"
            self.save()

    def save(self) -> None:
        self.known.write(self.places.state)

    def start_flags(self, node: NodeLayout) -> list[str]:
        """Return the flags for starting a node. Raise ClusterError if it lost its data."""
        stage = self.known.stages[node.id]
        if stage == "joining":
            return ["--join"]
        if node.has_data():
            self.note_data(node)
            return []
        if stage == "begun" and node.data.is_dir():
            return ["--init"]
        raise ClusterError(
            f"the data of {node.id} is gone while the cluster has some, and {node.id} may have"
            f" voted before; `{self.places.command(f'rejoin {node.number}')}` brings it back as a"
            " learner"
        )

    def note_data(self, node: NodeLayout) -> None:
        """Record that a node has data, so that it is never initialized again."""
        with suppress(ClusterError):  # `start_flags` reports a folder that cannot be read
            if self.known.stages[node.id] == "begun" and node.has_data():
                self._note_made(node)

    def note_joined(self, node: NodeLayout) -> None:
        """Record that a rejoining node is a voter again."""
        if self.known.stages[node.id] == "joining":
            self._note_made(node)

    def _note_made(self, node: NodeLayout) -> None:
        before = self.known.stages[node.id]
        self.known.stages[node.id] = "made"
        try:
            self.save()
        except OSError:
            # A full disk must not stop the supervisor. The next poll tries again.
            self.known.stages[node.id] = before

    def begin_rejoin(self, node: NodeLayout) -> Path | None:
        """Prepare a node to rejoin without data. Return the new path of its old data, if any."""
        aside = None
        if node.has_data():
            aside = free_name(node.data)
            node.data.rename(aside)
        self.known.stages[node.id] = "joining"
        self.save()
        node.data.mkdir(mode=0o700, exist_ok=True)
        sync_folder(self.places.folder)
        return aside

    def wipe_node(self, node: NodeLayout) -> None:
        """Remove one node's data, but remember that it had some."""
        self.note_data(node)
        if node.data.is_dir():
            shutil.rmtree(node.data)

    def wipe(self) -> None:
        """Remove only the files that `up` created. The state file is removed last."""
        self.known.wiping = True
        self.save()
        for node in self.nodes():
            for folder in (node.data, *self.places.folder.glob(f"{node.id}.aside-*")):
                if folder.is_dir():
                    shutil.rmtree(folder)
            for file in (node.config, node.log, node.log.with_name(node.log.name + ".1")):
                file.unlink(missing_ok=True)
        for folder in (self.places.certificates, self.places.new_certificates):
            if folder.is_dir():
                shutil.rmtree(folder)
        for file in (
            self.places.secret,
            self.places.callback_secret,
            self.places.backup,
            self.places.backup.with_suffix(".new"),
            self.places.log,
            self.places.log.with_name(self.places.log.name + ".1"),
            self.places.running,
            self.places.folder / "control.sock",
            self.places.state,
            self.places.lock,
        ):
            file.unlink(missing_ok=True)
        ignore = self.places.gitignore
        if ignore.is_file() and ignore.read_bytes() == GITIGNORE.encode():
            ignore.unlink()
        if not any(self.places.folder.iterdir()):
            self.places.folder.rmdir()


def _any_has_data(nodes: list[NodeLayout]) -> bool:
    """Return whether some node has data. Raises ClusterError if only unreadable ones could."""
    unreadable = None
    for node in nodes:
        try:
            if node.has_data():
                return True
        except ClusterError as error:
            unreadable = error
    if unreadable is not None:
        raise unreadable
    return False


def _create_secret(file: Path) -> None:
    if not file.exists():
        write_whole(file, secrets.token_hex(32) + "\n")


def free_name(folder: Path) -> Path:
    number = 1
    while (aside := folder.with_name(f"{folder.name}.aside-{number}")).exists():
        number += 1
    return aside


def create_folder(places: ClusterLayout) -> None:
    """Create the data folder unless it exists, and hide it from git. Raises ClusterError.

    A folder given with --data stays visible if it has other files, because it may be a project.
    """
    try:
        places.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        is_default = places.folder.name == places.launcher.default_folder.name
        ignore = places.gitignore
        is_new = all(file in (places.settings, ignore) for file in places.folder.iterdir())
        # A process that is killed during the write leaves the file empty.
        if (is_default or is_new) and not (ignore.exists() and ignore.stat().st_size):
            ignore.write_text(GITIGNORE, encoding="utf-8")
    except OSError as error:
        raise cannot_use(places, error) from error


@contextmanager
def held(places: ClusterLayout, *, make: bool = False) -> Iterator[DataFolder]:
    """Lock the data folder. Raise ClusterError if it is missing or in use."""
    try:
        if make:
            places.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        elif not places.folder.is_dir():
            raise ClusterError(f"there is no cluster in {places.shown()}")
        lock = acquire(places)
    except OSError as error:
        raise cannot_use(places, error) from error
    try:
        yield DataFolder(places, lock)
    finally:
        os.close(lock)


def cannot_use(places: ClusterLayout, error: OSError) -> ClusterError:
    return ClusterError(
        f"{places.shown()} cannot be used: {error.strerror}; give another folder with --data"
    )
