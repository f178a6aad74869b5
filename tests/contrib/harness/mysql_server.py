"""MySQL and MariaDB for tests, in temporary folders and behind Unix sockets.

MariaDB is Debian's, unless PATH has another `mariadbd`. MySQL is the first `mysqld` on PATH that is
not MariaDB's, or else conda-forge's. `RAFTCOORD_MYSQL_VERSION=8.0.30` selects that version from
conda-forge, regardless of PATH.

Installing MySQL and initializing its data folder take several seconds each, so the user's cache
folder keeps both, and a new server starts from a copy of the data.
"""

from __future__ import annotations

import atexit
import getpass
import hashlib
import os
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote

import pymysql
import pytest

from raftcoord.local.data.layout import free_port
from tests import debian
from tests.contrib.harness.servers import memory_folder

Kind = Literal["mysql", "mariadb"]
KINDS: tuple[Kind, ...] = ("mysql", "mariadb")
MYSQL_VERSION = "9.6.0"
"""The version that .ci/install also installs."""
VERSION_VARIABLE = "RAFTCOORD_MYSQL_VERSION"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "raftcoord-tests")
USER = "root"
"""It has all privileges and no password."""
DATABASE = "test"
TIMEOUT = 120.0
INSTALL_TIMEOUT = 600.0

_SMALL = (
    "--innodb-buffer-pool-size=32M",
    "--innodb-log-buffer-size=4M",
    "--innodb-buffer-pool-load-at-startup=OFF",
    "--innodb-use-native-aio=OFF",
    # It repairs pages after a power cut. Tests kill the server, never the operating system.
    "--innodb-doublewrite=OFF",
)
OPTIONS = {
    "mysql": (*_SMALL, "--innodb-redo-log-capacity=16M", "--mysqlx=OFF"),
    # Debian's configuration file also replaces MariaDB's built-in latin1.
    "mariadb": (*_SMALL, "--innodb-log-file-size=8M", "--character-set-server=utf8mb4"),
}
"""Options of every server. The prefix `--loose` is added, so that older versions ignore some."""


@cache
def _version(program: Path) -> str:
    return subprocess.check_output([program, "--no-defaults", "--version"], text=True)


def _cached(name: str, create: Callable[[Path], object]) -> Path:
    """Return a folder in the cache. The first process that needs it calls `create(folder)`."""
    import fcntl  # not available on Windows

    folder = CACHE / name
    complete = folder / "complete"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not complete.exists():
            shutil.rmtree(folder, ignore_errors=True)
            create(folder)
            complete.touch()
    return folder


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_TIMEOUT)
    assert done.returncode == 0, done.stdout + done.stderr


def _on_path(name: str) -> list[Path]:
    folders = *os.get_exec_path(), "/usr/sbin"
    return [Path(found).resolve() for at in folders if (found := shutil.which(name, path=at))]


def _mysql() -> Path:
    version = os.environ.get(VERSION_VARIABLE)
    if not version:
        for found in _on_path("mysqld"):
            if "MariaDB" not in _version(found):
                return found
        version = MYSQL_VERSION

    def install(folder: Path) -> None:
        if not shutil.which("micromamba"):
            pytest.skip("there is neither MySQL's mysqld nor micromamba to install it")
        package = f"mysql-server={version}"
        _run("micromamba", "create", "-y", "-q", "-c", "conda-forge", "-p", folder, package)

    return _cached(f"mysql-{version}", install) / "bin" / "mysqld"


def _mariadb() -> Path:
    # Unlike mariadb-server, these two parts of it create no service and no data folder.
    packages = "mariadb-server-core mariadb-client-core"
    return debian.program(lambda: next(iter(_on_path("mariadbd")), None), "MariaDB", packages)


def program(kind: Kind) -> Path:
    """Return the server's program. Skip the test if it cannot be installed."""
    return {"mysql": _mysql, "mariadb": _mariadb}[kind]()


def _base_options(kind: Kind, data: Path) -> list[str]:
    options = [option.replace("--", "--loose-") for option in OPTIONS[kind]]
    return ["--no-defaults", f"--user={getpass.getuser()}", f"--datadir={data}", *options]


def _initialize(kind: Kind, server: Path, folder: Path) -> None:
    """Create `folder/data`, with the user and an empty database."""
    folder.mkdir()
    data = folder / "data"
    script = folder / "setup.sql"
    script.write_text(f"create database {DATABASE};\n")
    options = _base_options(kind, data)
    if kind == "mysql":
        _run(server, *options, "--initialize-insecure", "--skip-log-bin", f"--init-file={script}")
        (data / "auto.cnf").unlink()  # each copy then generates its own `server_uuid`
    else:
        base = server.parent.parent
        _run(
            *(base / "bin" / "mariadb-install-db", *options, f"--basedir={base}"),
            *("--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve"),
            f"--extra-file={script}",
        )


def _initial_data(kind: Kind, server: Path) -> Path:
    key = hashlib.sha256(repr((_version(server), OPTIONS[kind])).encode()).hexdigest()[:16]
    return _cached(f"{kind}-data-{key}", partial(_initialize, kind, server)) / "data"


class Server:
    """A MySQL or MariaDB server with the empty database `test`.

    Its durability settings are the defaults: every commit is flushed, and survives `kill`.

    Args:
        options: further options of the server, such as `--read-only`.
        tcp: also listen on a loopback port, and write a binary log. A replica needs both of its
            source. Otherwise only MySQL writes that log.
        replica_of: replicate this server's whole history, and keep following it until `promote`.

    Attributes:
        options: a change takes effect at the next `start` or `restart`.
        socket: the path of the Unix socket.
        port: the port on 127.0.0.1, or None without `tcp`.
    """

    def __init__(
        self, kind: Kind, *options: str, tcp: bool = False, replica_of: Server | None = None
    ) -> None:
        assert replica_of is None or replica_of.port, "the source needs tcp=True"
        self.kind = kind
        self.options = list(options)
        self.port = free_port(1) if tcp else None
        self._program = program(kind)
        self._source = replica_of
        self._server_id = 1 + secrets.randbits(31)
        self._process: subprocess.Popen[bytes] | None = None
        data = _initial_data(kind, self._program)
        # Keep it short: a Unix socket path is limited to 107 bytes.
        self.folder = Path(tempfile.mkdtemp(prefix=f"{kind}-", dir=memory_folder()))
        self.socket = str(self.folder / "socket")
        atexit.register(self.close)  # a forgotten server would occupy memory until the next boot
        try:
            shutil.copytree(data, self.folder / "data")
            self.start()
            if replica_of is not None:
                self._follow(replica_of)
        except BaseException:
            self.close()
            raise

    def start(self) -> None:
        """Start the server, also after `kill`, and wait until it accepts connections."""
        assert self._process is None, "the server is running"
        command = [
            self._program,
            *_base_options(self.kind, self.folder / "data"),
            f"--socket={self.socket}",
            f"--pid-file={self.folder}/pid",
            f"--tmpdir={self.folder}",
            f"--server-id={self._server_id}",
            "--sync-binlog=1",  # MariaDB's default is 0
        ]
        if self.port is None:
            command += ["--skip-networking"]
        else:
            command += ["--bind-address=127.0.0.1", f"--port={self.port}", "--log-bin=binlog"]
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [*command, *self.options], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        end = time.monotonic() + TIMEOUT
        while True:
            try:
                self.connect(database=None).close()
                return
            except pymysql.OperationalError:
                assert self._process.poll() is None, self.log()[-2_000:]
                assert time.monotonic() < end, self.log()[-2_000:]
                time.sleep(0.02)

    def log(self) -> str:
        """Return the server's output."""
        return (self.folder / "log").read_text(errors="replace")

    def arguments(self, database: str | None = DATABASE) -> dict[str, Any]:
        """Return the arguments of `connect` for PyMySQL, mysqlclient and mysql-connector."""
        arguments = {"unix_socket": self.socket, "user": USER}
        return arguments if database is None else arguments | {"database": database}

    def connect(self, database: str | None = DATABASE, **options: Any) -> pymysql.Connection:
        """Open a connection with PyMySQL. As in every driver, autocommit is off by default."""
        # Loading the certificate authorities would take 50 ms, and the connection itself takes 1.
        return pymysql.connect(**{"ssl_disabled": True, **self.arguments(database), **options})

    def url(self, database: str = DATABASE, driver: str | None = "pymysql") -> str:
        """Return the URL for SQLAlchemy.

        Args:
            driver: pymysql, mysqldb, mysqlconnector, asyncmy or aiomysql; None: plain `mysql://`.
        """
        scheme = "mysql" if driver is None else f"mysql+{driver}"
        return f"{scheme}://{USER}@localhost/{database}?unix_socket={quote(self.socket)}"

    def do(self, statement: str, *values: object) -> list[tuple[Any, ...]]:
        """Return the rows of a statement, executed and committed on a connection of its own."""
        with self.connect(autocommit=True) as connection, connection.cursor() as cursor:
            cursor.execute(statement, values or None)
            return list(cursor.fetchall())

    def prepared(self) -> list[str]:
        """Return the xids of all prepared transactions: `gtrid`, directly followed by `bqual`."""
        return sorted(xid.decode(errors="backslashreplace") for *_, xid in self._xa_recover())

    def roll_back_prepared(self) -> None:
        """Release the rows that a failed test has left locked. Close its connections first."""
        for format_id, gtrid_length, _, xid in self._xa_recover():
            gtrid, bqual = xid[:gtrid_length].hex(), xid[gtrid_length:].hex()
            self.do(f"xa rollback X'{gtrid}', X'{bqual}', {format_id}")

    def _xa_recover(self) -> list[tuple[int, int, int, bytes]]:
        with self.connect(use_unicode=False) as connection, connection.cursor() as cursor:
            cursor.execute("xa recover")
            return list(cursor.fetchall())

    def _follow(self, source: Server) -> None:
        settings = f"host = '127.0.0.1', port = {source.port}, user = '{USER}', connect_retry = 1"
        if self.kind == "mysql":
            change, prefix = "change replication source to", "source_"
        else:
            change, prefix = "change master to", "master_"
        self.do(f"{change} {', '.join(prefix + each for each in settings.split(', '))}")
        self.do("start replica")

    def catch_up(self) -> None:
        """Wait until this replica has applied everything that its source has logged."""
        assert self._source is not None, "the server is no replica"
        *_, (file, size, *_) = self._source.do("show binary logs")
        wait = "source_pos_wait" if self.kind == "mysql" else "master_pos_wait"
        ((events,),) = self.do(f"select {wait}(%s, %s, %s)", file, size, int(TIMEOUT))
        assert events not in (None, -1), self.log()[-2_000:]

    def promote(self) -> None:
        """Turn a replica into a primary."""
        self.do("stop replica")
        self.do("reset replica all")
        self.do("set global read_only = off")
        self._source = None

    def freeze(self) -> None:
        """Suspend the server with SIGSTOP. Its connections stay open."""
        assert self._process is not None, "the server is not running"
        self._process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume the server after `freeze`."""
        assert self._process is not None, "the server is not running"
        self._process.send_signal(signal.SIGCONT)

    def restart(self) -> None:
        """Stop the server cleanly, and start it again."""
        assert self._process is not None, "the server is not running"
        self._process.terminate()
        self._process.wait(TIMEOUT)
        self._process = None
        self.start()

    def kill(self) -> None:
        """End the server with SIGKILL, if it is running."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def close(self) -> None:
        """End the server and delete its data."""
        self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)
        atexit.unregister(self.close)
