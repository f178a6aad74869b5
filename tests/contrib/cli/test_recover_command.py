"""`tx recover` with MySQL, MariaDB and SQLite."""

from __future__ import annotations

import json
import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pymysql
import pytest
from click.testing import CliRunner, Result

from raftcoord.cli import main as cli
from raftcoord.contrib import sql
from raftcoord.testing import MemoryCluster
from tests.certificates import CertificateFolder
from tests.contrib.harness.following import following
from tests.contrib.harness.mysql_server import KINDS, Server

PASSWORD = "pa/wö?rd#@ss"


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> CertificateFolder:
    return CertificateFolder(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module", params=KINDS)
def server(request: pytest.FixtureRequest, certificates: CertificateFolder) -> Iterator[Server]:
    """Provide a server with TLS. `app` has a password, and `certified` needs a certificate."""
    files = certificates.files("database")
    tls = (
        f"--ssl-ca={files.ca}",
        f"--ssl-cert={files.cert}",
        f"--ssl-key={files.key}",
    )
    with closing(Server(request.param, *tls, tcp=True)) as server:
        server.do("create user app@localhost identified by %s", PASSWORD)
        server.do("create user certified@localhost require x509")
        server.do("grant all on *.* to app@localhost, certified@localhost")
        with server.connect() as connection:
            sql.setup(connection)
        yield server


@pytest.fixture
def cluster(raftcoord_cluster: MemoryCluster) -> MemoryCluster:
    raftcoord_cluster.enable_callbacks()
    return raftcoord_cluster


def recover(cluster: MemoryCluster, dsn: str) -> Result:
    words = "tx", "recover", "--json", "--nodes", cluster.address, "--dsn", dsn
    return CliRunner().invoke(cli, words, catch_exceptions=False)


def outcomes(done: Result) -> list[str]:
    assert done.exit_code == 0, done.output
    return [part["outcome"] for part in json.loads(done.stdout)]


def send(cluster: MemoryCluster, connection: Any) -> None:
    """Commit a message, and close the connection."""
    with closing(connection):
        sql.send(connection, {"mail": f"http://{cluster.address}/"})
        connection.commit()


def create_file(path: Path) -> None:
    with closing(sqlite3.connect(path)) as connection:
        sql.setup(connection)


def test_each_source_of_the_password_works(
    server: Server, cluster: MemoryCluster, tmp_path: Path
) -> None:
    address = f"127.0.0.1:{server.port}/test"
    send(cluster, server.connect())
    assert outcomes(recover(cluster, f"{server.kind}+pymysql://app:{PASSWORD}@{address}")) == [
        "sent"
    ]
    with patch.dict(os.environ, MYSQL_PWD=PASSWORD):
        assert outcomes(recover(cluster, f"mysql://app@/test?unix_socket={server.socket}")) == []
    file = tmp_path / "my.cnf"
    file.write_text(f'[client]\nuser=app\npassword="{PASSWORD}"\n', "utf-8")
    assert outcomes(recover(cluster, f"mysql://{address}?read_default_file={file}")) == []
    denied = recover(cluster, f"mysql://app:SECRET@{address}")
    assert (denied.exit_code, "SECRET" in denied.output) == (69, False)
    assert denied.output.startswith("raftcoord: recovery failed: Access denied")


def test_tls_verifies_both_sides(
    server: Server, cluster: MemoryCluster, certificates: CertificateFolder, tmp_path: Path
) -> None:
    own = certificates.files("recovery")
    url = f"mysql://certified@127.0.0.1:{server.port}/test"
    identified = f"{url}?ssl_cert={own.cert}&ssl_key={own.key}"
    assert outcomes(recover(cluster, f"{identified}&ssl_ca={own.ca}")) == []
    assert "Access denied" in recover(cluster, f"{url}?ssl_ca={own.ca}").output
    foreign = recover(cluster, f"{identified}&ssl_ca={CertificateFolder(tmp_path).ca}")
    assert (foreign.exit_code, "certificate verify failed" in foreign.output) == (69, True)


def test_a_downgrade_to_plain_text_is_rejected(server: Server, cluster: MemoryCluster) -> None:
    """PyMySQL 1.1 downgrades if the server has no TLS."""
    with patch.object(pymysql, "connect", return_value=server.connect()):
        assert "requires TLS" in recover(cluster, f"{server.url()}&ssl_mode=required").output


def test_the_service_outlasts_a_frozen_and_a_killed_server(
    server: Server, cluster: MemoryCluster, tmp_path: Path
) -> None:
    dsn = f"mysql://root@127.0.0.1:{server.port}/test?read_timeout=1"
    send(cluster, server.connect())
    with following(cluster, dsn, tmp_path / "log", without="psycopg sqlite3") as service:
        service.expect('"sent"')
        server.freeze()
        try:
            service.expect("timed out")
        finally:
            server.kill()
        service.expect("Can't connect")
        server.start()
        send(cluster, server.connect())
        service.expect('"sent"', 2)


def test_the_service_outlasts_a_locked_and_a_replaced_file(
    cluster: MemoryCluster, tmp_path: Path
) -> None:
    path = tmp_path / "shop.db"
    create_file(path)
    send(cluster, sqlite3.connect(path))
    assert outcomes(recover(cluster, f"sqlite:///{path}")) == ["sent"]
    send(cluster, sqlite3.connect(path))
    dsn = f"sqlite:///{path}?timeout=0.1"
    with following(cluster, dsn, tmp_path / "log", without="psycopg pymysql") as service:
        service.expect('"sent"')
        writer = sqlite3.connect(path)
        writer.execute("begin exclusive")
        service.expect("database is locked")
        send(cluster, writer)
        service.expect('"sent"', 2)
        path.unlink()
        service.expect("does not exist")
        create_file(path)
        send(cluster, sqlite3.connect(path))
        service.expect('"sent"', 3)
