"""The checks of `serve --check`: what would stop a node from starting.

They run beside the running node, so they create, change and listen on nothing. They read only the
headers of the journal: a file that the node is appending to or deleting would seem damaged.
"""

import errno
import importlib
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from raftcoord.consensus.bootstrap import founding, startup
from raftcoord.consensus.environment import RealEnvironment
from raftcoord.consensus.settings import NodeSettings, Start
from raftcoord.errors import CannotListen, ConfigInvalid, RaftcoordError
from raftcoord.server.addresses import normalize
from raftcoord.server.config.config import Config
from raftcoord.server.connections import binding
from raftcoord.server.connections.listener import bind
from raftcoord.server.operations.audit.file import STREAMS
from raftcoord.server.operations.certificates.loading import (
    Certificates,
    NotValidNow,
    admits_sibling_authorities,
    is_valid_for,
    strict_rejection,
)
from raftcoord.server.operations.telemetry.traces import open_traces
from raftcoord.server.process import exit_code_of, node_settings
from raftcoord.shared.network import split_address

UNIT: Final = Path("/etc/systemd/system/raftcoord.service")
UNIT_FOLDERS: Final = ("/var/lib/raftcoord", "/var/log/raftcoord")
"""The only folders that a node may write under the supplied unit."""


class Fault(NamedTuple):
    """A reason why the node would stop, with the exit code that it would have."""

    text: str
    exit_code: int


@dataclass
class Findings:
    """The result of all checks.

    Attributes:
        warnings: the node would start, but some clients or features would not work.
    """

    faults: list[Fault] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def check(config: Config, start: Start, *, accepts_copies: bool = False) -> Findings:
    """Check a valid configuration against this host, as the user of this process.

    Args:
        accepts_copies: whether the node starts on any copy of its folder, as with `--dev`.
    """
    settings, findings = node_settings(config, start), Findings()
    checks: list[Callable[[], Iterator[str] | None]] = [
        binding.require_usable,
        lambda: _check_port(config, "http", config.http.host, config.http.port),
        lambda: _check_port(config, "peers", config.peers.host, config.peers.port),
        lambda: _check_certificate(config),
        lambda: _check_packages(config),
        lambda: _check_audit_file(config),
        lambda: _check_data(settings, accepts_copies=accepts_copies),
        lambda: _check_unit(config),
        lambda: _check_addresses(config),
    ]
    for one in checks:
        try:
            findings.warnings.extend(one() or ())
        except RaftcoordError as error:
            findings.faults.append(Fault(error.detail, error.exit_code))
        except OSError as error:
            findings.faults.append(Fault(str(error), exit_code_of(error)))
    return findings


def _check_port(config: Config, section: str, host: str, port: int) -> None:
    try:
        bind(host, port).close()
    except CannotListen as error:
        cause = error.__cause__
        if not isinstance(cause, OSError) or cause.errno != errno.EADDRINUSE:
            raise
        if not _is_running(config):
            text = f"{section}.port: {host}:{port} is in use, but not by a node with {config.data}"
            raise CannotListen(text, host=host, port=port) from error


def _is_running(config: Config) -> bool:
    """Return whether a process has locked the data folder.

    The test holds the lock for an instant, which would stop a node that starts just then. Call it
    only while a port is in use, when that node could not start anyway.
    """
    import fcntl  # not available on Windows

    try:
        with open(f"{config.data}/lock", "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except FileNotFoundError:
        return False
    except (BlockingIOError, PermissionError):  # `_check_data` reports a missing right
        return True
    return False


def _check_certificate(config: Config) -> Iterator[str]:
    if config.tls is None:
        return
    try:
        certificates = Certificates(config.tls, config.id)
    except NotValidNow as error:
        if not error.early:
            raise
        yield f"{config.id} would wait before it starts: {error.detail}"
        return
    yield from (problem.text for problem in certificates.problems())
    if (reason := strict_rejection(config.tls)) is not None:
        yield (
            f"clients on Python 3.13 or newer reject {config.tls.cert} or its CA ({reason}):"
            ' see "Use your own CA" in the manual'
        )
    if admits_sibling_authorities(config.tls):
        yield (
            f"{config.tls.clients} has an intermediate CA and its root, so every CA below that root"
            " can issue a client's certificate: remove the root, unless you intend that"
        )
    own, _ = split_address(config.members[config.id][1])
    for host in dict.fromkeys((own, *config.http.hosts)):
        if not is_valid_for(config.tls, normalize(host)):
            yield f"clients that connect to {host} reject {config.tls.cert}: it lacks that name"
    for name in sorted(certificates.names() & config.members.keys() - {config.id}):
        yield f"{config.tls.cert} is also valid for {name}, so this node could pose as {name}"


def _check_packages(config: Config) -> Iterator[str]:
    if (traces := open_traces(config.spans, config.id, config.cluster)) is not None:
        traces.close()
    if not binding.is_tested():
        yield "the installed aiohttp is not a tested version: install the extra `server`"
    if config.http.etcd:
        try:
            importlib.import_module("raftcoord.server.grpc.connection")
        except ImportError as error:
            yield f"etcd's gRPC clients would be rejected ({error}): install the extra `grpc`"


def _check_audit_file(config: Config) -> None:
    if config.audit is None or config.audit.file in STREAMS:
        return
    file = Path(config.audit.file)
    try:
        if file.is_dir():
            raise OSError(errno.EISDIR, os.strerror(errno.EISDIR), str(file))
        _require_writable(file if file.exists() else file.parent)
    except OSError as error:
        text = f"audit.file ({file}) cannot be written: {error}"
        raise ConfigInvalid(text, field="audit.file") from error


def _check_data(settings: NodeSettings, *, accepts_copies: bool) -> None:
    environment, data = RealEnvironment(), Path(settings.data).absolute()
    nearest = next(folder for folder in (data, *data.parents) if folder.exists())
    if nearest == data:
        _require_own_files(data)
    startup.require_data(settings, environment)
    if startup.has_journal(settings, environment):
        with suppress(FileNotFoundError):  # the running node has deleted an old file
            startup.require_own_journal(settings, environment)
            if not accepts_copies:
                startup.require_no_copy(settings, environment)
        return
    if settings.start == "init":
        startup.require_initial(settings)
    if settings.start == "auto":
        founding.require_peers(settings)
    _require_writable(nearest)
    if environment.disk.free(str(nearest)) < (needed := 2 * settings.segment_bytes):
        raise OSError(errno.ENOSPC, f"a new node needs {needed / (1 << 20):g} MiB", str(data))


def _require_own_files(data: Path) -> None:
    """Raise OSError unless this user can write the folder, and what the node keeps in it."""
    if not data.is_dir():
        raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(data))
    _require_writable(data)
    for name in ("lock", "founding", "journal", "snapshots"):
        for path in (data / name, *(data / name).glob("*")):
            with suppress(FileNotFoundError):
                _require_writable(path)


def _require_writable(path: Path) -> None:
    rights = os.R_OK | os.W_OK | (os.X_OK if path.is_dir() else 0)
    if not os.access(path, rights):
        is_read_only = os.statvfs(path).f_flag & os.ST_RDONLY  # raises if the path is missing
        number = errno.EROFS if is_read_only else errno.EACCES
        raise OSError(number, os.strerror(number), str(path))


def _check_unit(config: Config) -> Iterator[str]:
    """Warn of what only the service cannot write. This process lacks the unit's mounts."""
    if not UNIT.exists():
        return
    written = {"node.data": config.data}
    if config.audit is not None and config.audit.file not in STREAMS:
        written["audit.file"] = config.audit.file
    for key, path in written.items():
        if not any(Path(path).absolute().is_relative_to(folder) for folder in UNIT_FOLDERS):
            yield (
                f"{key} ({path}) is outside {' and '.join(UNIT_FOLDERS)}: the node cannot write it"
                " as a service, unless the unit has its folder in ReadWritePaths"
            )


def _check_addresses(config: Config) -> Iterator[str]:
    for name, (peer, _) in config.members.items():
        try:
            found = socket.getaddrinfo(split_address(peer)[0], 0, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            yield f"the address of {name}, {peer}, cannot be resolved: {error}"
            continue
        if name != config.id:
            continue
        addresses = [str(one[4][0]) for one in found]
        if config.peers.host == "0.0.0.0" and all(":" in address for address in addresses):
            yield (
                f"the address of {name}, {peer}, is IPv6, but the node listens only on IPv4: set"
                ' peers.host and http.host to "::"'
            )
        if not any(map(_is_local, addresses)):
            yield (
                f"the address of {name}, {peer}, is not this host's: unless it is forwarded here,"
                " this configuration is for another host"
            )


def _is_local(address: str) -> bool:
    try:
        bind(address, 0).close()
    except CannotListen:
        return False
    return True
