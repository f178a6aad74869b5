"""PostgreSQL and PgBouncer for tests, in temporary folders and behind Unix sockets."""

from __future__ import annotations

import atexit
import os
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import psycopg
from psycopg.rows import dict_row

from tests import debian

VERSIONS = Path("/usr/lib/postgresql")
USER = "postgres"
"""PostgreSQL refuses to run as root; Debian's package makes this user."""
TIMEOUT = 60.0


def _found() -> Path | None:
    for folder in sorted(VERSIONS.glob("*/bin"), reverse=True):
        if (folder / "postgres").exists():
            return folder
    program = shutil.which("postgres")
    return None if program is None else Path(program).resolve().parent


def programs() -> Path:
    """Return the folder of PostgreSQL's programs. Skip the test if they cannot be installed."""
    return debian.program(_found, "PostgreSQL", "postgresql")


def as_server_user() -> dict[str, Any]:
    """Return the options of `subprocess` that start a server as a user other than root."""
    return {} if os.geteuid() else {"user": USER, "group": USER, "extra_groups": []}


def memory_folder() -> str | None:
    """Return a folder whose files never reach a disk, if one has room for several servers."""
    folder = "/dev/shm"
    is_usable = os.access(folder, os.W_OK) and shutil.disk_usage(folder).free > 2**30
    return folder if is_usable else None


def _new_folder(parent: str | None = None) -> Path:
    # Keep it short: a Unix socket path is limited to 107 bytes.
    folder = Path(tempfile.mkdtemp(prefix="pg-", dir=parent))
    if as_server_user():
        shutil.chown(folder, USER, USER)
    return folder


def _run(folder: Path, *command: str | Path) -> None:
    options: dict[str, Any] = {**as_server_user(), "cwd": folder}
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, **options)
    assert done.returncode == 0, done.stderr


@cache
def _initial_data() -> Path:
    """Return a new server's data folder. Copying it takes a tenth of the time of `initdb`.

    The copies share a system identifier, which raftcoord does not read.
    """
    folder = _new_folder()
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    _run(folder, programs() / "initdb", "-D", "data", "-A", "trust", "-U", USER, "-N")
    return folder / "data"


class Server:
    """A PostgreSQL server with the database `postgres`.

    Args:
        copy_of: start from a base backup of this server.
        standby: keep following that server until `promote`.
        in_memory: keep the data in `memory_folder`, where a new database costs less.
    """

    def __init__(
        self,
        *,
        max_prepared: int = 50,
        copy_of: Server | None = None,
        standby: bool = False,
        in_memory: bool = False,
    ) -> None:
        self._programs = programs()
        self._as = as_server_user()
        self.folder = _new_folder(memory_folder() if in_memory else None)
        self._max_prepared = max_prepared
        if copy_of is not None:
            options = ["-N", "--checkpoint=fast", "--no-manifest", *(["-R"] if standby else [])]
            program = self._programs / "pg_basebackup"
            _run(self.folder, program, "-D", "data", "-d", copy_of.dsn, *options)
        else:
            _run(self.folder, "cp", "-Rp", _initial_data(), "data")
        self.start()

    def start(self) -> None:
        """Start the server, also after `kill`, and wait until it accepts connections."""
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [
                    str(self._programs / "postgres"),
                    *("-D", str(self.folder / "data"), "-k", str(self.folder)),
                    *(
                        "-c",
                        "listen_addresses=",
                        "-c",
                        f"max_prepared_transactions={self._max_prepared}",
                    ),
                    # Tests kill the server, never the operating system.
                    *("-c", "fsync=off", "-c", "shared_buffers=8MB"),
                ],
                cwd=self.folder,
                stdout=log,
                stderr=log,
                start_new_session=True,
                **self._as,  # type: ignore[call-overload]
            )
        end = time.monotonic() + TIMEOUT
        while True:
            try:
                self.connect().close()
                return
            except psycopg.OperationalError:
                output = (self.folder / "log").read_text()[-2_000:]
                assert self._process.poll() is None, output
                assert time.monotonic() < end, output
                time.sleep(0.02)

    @property
    def dsn(self) -> str:
        """Return the connection string for psycopg."""
        return f"host={self.folder} user={USER} dbname=postgres"

    def connect(self, **options: Any) -> psycopg.Connection[Any]:
        """Open a connection."""
        return psycopg.connect(self.dsn, **options)

    def do(self, statement: str, *values: object) -> list[tuple[Any, ...]]:
        """Return the rows of a statement, executed on a connection of its own."""
        with self.connect() as connection:
            cursor = connection.execute(statement, values or None)
            return cursor.fetchall() if cursor.description else []

    def prepared(self) -> list[str]:
        """Return the names of all prepared transactions."""
        return [gid for (gid,) in self.do("select gid from pg_prepared_xacts order by gid")]

    def roll_back_prepared(self) -> None:
        """Release the rows that a failed test has left locked."""
        with self.connect(autocommit=True) as connection:
            for gid in self.prepared():
                connection.execute(f"rollback prepared '{gid}'")

    def promote(self) -> None:
        """Turn a standby into a primary."""
        assert self.do("select pg_promote()") == [(True,)]

    def restart(self) -> None:
        """Stop the server cleanly, and start it again."""
        self._process.send_signal(signal.SIGINT)
        self._process.wait(TIMEOUT)
        self.start()

    def freeze(self) -> None:
        """Suspend the server with SIGSTOP. Its connections stay open."""
        self._process.send_signal(signal.SIGSTOP)
        self._signal_children(signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume the server after `freeze`."""
        self._signal_children(signal.SIGCONT)
        self._process.send_signal(signal.SIGCONT)

    def _signal_children(self, number: int) -> None:
        """Signal the children of the suspended server. Each has a process group of its own."""
        for stat in Path("/proc").glob("[0-9]*/stat"):
            with suppress(OSError):  # the process has ended
                _, parent, *_ = stat.read_text().rpartition(")")[2].split()
                if int(parent) == self._process.pid:
                    os.kill(int(stat.parent.name), number)

    def kill(self) -> None:
        """End the server with SIGKILL."""
        # A surviving child could still write to the data folder after the next start.
        self._process.send_signal(signal.SIGSTOP)
        self._signal_children(signal.SIGKILL)
        os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        (self.folder / "data" / "postmaster.pid").unlink(missing_ok=True)

    def close(self) -> None:
        """Stop the server and delete its data."""
        self._process.send_signal(signal.SIGINT)
        try:
            self._process.wait(TIMEOUT)
        finally:
            self._process.kill()
            shutil.rmtree(self.folder, ignore_errors=True)


class Bouncer:
    """PgBouncer in front of a server: the database `postgres`, as any user.

    Each name of the database has its own pool: `alias` and `separate` in transaction mode, and
    `session` in session mode.

    Args:
        settings: further lines of the section `pgbouncer`.
    """

    def __init__(self, server: Server, *settings: str) -> None:
        program = debian.program(lambda: shutil.which("pgbouncer"), "PgBouncer", "pgbouncer")
        self.folder = server.folder / "bouncer"
        self.folder.mkdir()
        (self.folder / "users").write_text(f'"{USER}" ""\n"app" ""\n')
        (self.folder / "settings").write_text(
            "[databases]\n"
            f"alias = host={server.folder} dbname=postgres\n"
            f"separate = host={server.folder} dbname=postgres\n"
            f"session = host={server.folder} dbname=postgres pool_mode=session\n"
            "[pgbouncer]\n"
            "pool_mode = transaction\n"
            f"listen_addr =\nunix_socket_dir = {self.folder}\n"
            f"auth_type = trust\nauth_file = {self.folder}/users\n"
            f"admin_users = {USER}\n" + "".join(f"{line}\n" for line in settings)
        )
        options = as_server_user()
        if options:
            shutil.chown(self.folder, USER, USER)
        self._process = subprocess.Popen(
            [program, "-q", str(self.folder / "settings")],
            stdout=subprocess.DEVNULL,
            stderr=(self.folder / "log").open("w"),
            **options,
        )
        end = time.monotonic() + TIMEOUT
        while not list(self.folder.glob(".s.PGSQL.*[0-9]")):
            log = (self.folder / "log").read_text()
            assert self._process.poll() is None, log
            assert time.monotonic() < end, log
            time.sleep(0.02)

    def dsn(self, user: str, database: str = "alias") -> str:
        """Return the connection string for psycopg."""
        return f"host={self.folder} port=6432 user={user} dbname={database}"

    def waiting(self) -> int:
        """Return the number of clients that wait for a server connection."""
        with psycopg.connect(self.dsn(USER, "pgbouncer"), autocommit=True) as console:
            pools = psycopg.ClientCursor(console, row_factory=dict_row).execute("show pools")
            return sum(pool["cl_waiting"] for pool in pools)

    def close(self) -> None:
        """Stop PgBouncer."""
        self._process.kill()
        self._process.wait()
        shutil.rmtree(self.folder)
