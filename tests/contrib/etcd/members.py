"""A PostgreSQL server under Patroni."""

from __future__ import annotations

import json
import os
import secrets
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg

from cluster.harness.waiting import wait_for
from raftcoord.local.data.layout import HOST, free_port
from raftcoord.local.processes import Identity, signalled_with_parent
from tests.contrib.etcd.packages import Packages
from tests.contrib.harness.servers import USER, as_server_user, programs

SCOPE = "demo"
PASSWORD = secrets.token_hex()
BOOTSTRAP = {
    "initdb": ["data-checksums", "no-sync"],
    "dcs": {
        # A primary that is cut off steps down within loop_wait + 2 * retry_timeout. The rest of
        # the TTL is a margin for a busy machine.
        "ttl": 30,
        "loop_wait": 2,
        "retry_timeout": 9,
        # Without it, a failover may lose acknowledged writes with any store.
        "synchronous_mode": True,
        "postgresql": {
            "use_pg_rewind": True,
            "pg_hba": [
                f"host {name} all {HOST}/32 scram-sha-256" for name in ("all", "replication")
            ],
            "parameters": {
                "fsync": "off",
                "shared_buffers": "8MB",
                "unix_socket_directories": "",
                "wal_retrieve_retry_interval": "500ms",
            },
        },
    },
}


class Member:
    """One Patroni process and its server.

    Args:
        folder: PostgreSQL's user must be able to write it.
    """

    def __init__(self, name: str, folder: Path, patroni: Packages) -> None:
        self.name = name
        self.config, self.log = folder / f"{name}.yml", folder / f"{name}.log"
        self._folder, self._patroni = folder, patroni
        self._port = free_port(2)
        self._process: subprocess.Popen[bytes] | None = None

    def start(self, **etcd3: Any) -> None:
        """Start Patroni with this `etcd3` section."""
        database, api = f"{HOST}:{self._port}", f"{HOST}:{self._port + 1}"
        config = {
            "scope": SCOPE,
            "name": self.name,
            "etcd3": etcd3,
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": BOOTSTRAP,
            "postgresql": {
                "listen": database,
                "connect_address": database,
                "bin_dir": str(programs()),
                "data_dir": str(self._folder / self.name),
                "pgpass": str(self._folder / f"{self.name}.pgpass"),
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                "authentication": {
                    "superuser": {"username": USER, "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
            },
        }
        self.config.write_text(json.dumps(config))
        self.config.chmod(0o644)
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [self._patroni.python, "-m", "patroni", self.config],
                cwd=self._folder,
                env={"PATH": os.defpath, "HOME": str(self._folder)},
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=signalled_with_parent(signal.SIGTERM),  # noqa: PLW1509
                **as_server_user(),
            )

    def crash(self) -> None:
        """End Patroni and its server at once, so that the leader key stays until it expires."""
        if self._process is None:
            return
        os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._process = None
        # The server has a session of its own. After SIGQUIT, it ends its children and exits
        # without a checkpoint.
        with suppress(FileNotFoundError):
            pid = int((self._folder / self.name / "postmaster.pid").read_text().split()[0])
            server = Identity.of(pid)
            server.send(signal.SIGQUIT)
            wait_for(lambda: not server.is_alive(), f"the end of the server of {self.name}")

    def connect(self) -> psycopg.Connection[Any]:
        """Open a connection in autocommit mode. Raises psycopg.OperationalError."""
        return psycopg.connect(
            host=HOST,
            port=self._port,
            user=USER,
            password=PASSWORD,
            dbname="postgres",
            sslmode="disable",
            autocommit=True,
        )

    def column(self, query: str) -> list[Any]:
        """Return the first column of a query's result."""
        with self.connect() as connection:
            return [row[0] for row in connection.execute(query)]
