"""The harness for MySQL and MariaDB keeps the promises on which the database tests rely."""

from __future__ import annotations

from contextlib import closing

import pymysql
import pytest

from tests.contrib.harness.mysql_server import KINDS, MYSQL_VERSION, Kind, Server
from tests.project.runner import ROOT


@pytest.mark.parametrize("kind", KINDS)
def test_server_can_be_replicated_frozen_and_killed(kind: Kind) -> None:
    with closing(Server(kind, tcp=True)) as server:
        ((version,),) = server.do("select version()")
        assert ("MariaDB" in version) == (kind == "mariadb")
        server.do("create table parts (name varchar(20) primary key)")
        server.do("insert into parts values (%s)", "bolt")
        with server.connect(read_timeout=0.2) as connection:
            server.freeze()
            with pytest.raises(pymysql.OperationalError):
                connection.query("select sleep(0.05)")
            server.thaw()
        with server.connect() as connection:
            connection.query("xa start 'a', 'b'")
            connection.query("insert into parts values ('nut')")
            connection.query("xa end 'a', 'b'")
            connection.query("xa prepare 'a', 'b'")
            server.kill()
        server.start()
        assert server.prepared() == ["ab"]
        with closing(Server(kind, replica_of=server)) as replica:
            replica.catch_up()
            assert replica.prepared() == ["ab"]
            server.roll_back_prepared()
            replica.catch_up()
            replica.promote()
            assert replica.prepared() == []
            assert replica.do("select name from parts") == [("bolt",)]


def test_the_build_installs_the_default_version() -> None:
    assert f"mysql-server={MYSQL_VERSION}" in (ROOT / ".ci/install").read_text()
