"""Each recipe of docs/guides/fencing.md rejects a holder that was overtaken."""

import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis

from raftcoord.client import Client, Grant, GuardFailed
from raftcoord.contrib import sql
from raftcoord.machine.successor import MAX_CLOCK
from raftcoord.testing import MemoryCluster
from tests import debian
from tests.cluster.harness import wait_for
from tests.contrib.harness.servers import Server
from tests.project.reader import examples

POSTGRESQL, REDIS, KEYS = examples("docs/guides/fencing.md")
PARTS = "create table parts as select 'bolt' as name, 100 as pieces"


@pytest.fixture
def raftcoord_cluster() -> Iterator[MemoryCluster]:
    """Yield a cluster whose tokens have 16 digits, which each recipe must compare exactly."""
    with MemoryCluster(first_token=MAX_CLOCK) as cluster:
        yield cluster


def load(recipe: str) -> dict[str, Any]:
    names: dict[str, Any] = {}
    exec(recipe, names)
    return names


def overtake(
    cluster: MemoryCluster,
    read: Callable[[Grant], int],
    write: Callable[[Grant, int], object],
    error: type[Exception],
) -> None:
    """Send a former holder's write between its successor's read and write, and again afterwards."""
    with cluster.client() as first, cluster.client() as second:
        stale = first.lock("parts/bolt").acquire()
        write(stale, read(stale) - 1)
        seen = read(stale)
        cluster.end_sessions()
        with second.lock("parts/bolt") as grant:
            pieces = read(grant)
            with pytest.raises(error, match=r"stale|guard"):
                write(stale, seen - 10)
            write(grant, pieces - 1)
            with pytest.raises(error, match=r"stale|guard"):
                write(stale, seen - 10)
            assert read(grant) == seen - 1


def overtake_in_sql(
    cluster: MemoryCluster, db: Any, fence: Callable[[Grant], None], error: type[Exception]
) -> None:
    def run(grant: Grant, statement: str) -> Any:
        try:
            fence(grant)
            cursor = db.cursor()
            cursor.execute(statement)
            rows = cursor.fetchall() if cursor.description else []
            db.commit()
            return rows
        finally:
            db.rollback()

    overtake(
        cluster,
        lambda grant: run(grant, "select pieces from parts")[0][0],
        lambda grant, pieces: run(grant, f"update parts set pieces = {pieces}"),
        error,
    )


def test_postgresql(raftcoord_cluster: MemoryCluster) -> None:
    with closing(Server()) as server, server.connect() as db:
        server.do(PARTS)
        overtake_in_sql(raftcoord_cluster, db, partial(sql.fence, db), GuardFailed)
        program = POSTGRESQL.replace("localhost:8080", raftcoord_cluster.address)
        program = program.replace("dbname=shop", server.dsn)
        load(program)
        server.do("update raftcoord.fences set token = token + 1000")
        with pytest.raises(GuardFailed):
            load(program)
        assert server.do("select pieces from parts") == [(97,)]


def responds(client: redis.Redis) -> bool:
    try:
        return bool(client.ping())
    except redis.ConnectionError:
        return False


@pytest.fixture
def store() -> Iterator[redis.Redis]:
    program = debian.program(lambda: shutil.which("redis-server"), "Redis", "redis-server")
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "socket")
        command = [program, "--port", "0", "--unixsocket", path, "--save", ""]
        with subprocess.Popen(command, cwd=folder) as process:
            try:
                with redis.Redis(unix_socket_path=str(path)) as client:
                    wait_for(lambda: path.exists() and responds(client), "Redis")
                    yield client
            finally:
                process.kill()


def test_redis(raftcoord_cluster: MemoryCluster, store: redis.Redis) -> None:
    fenced = partial(load(REDIS)["fenced"], store)
    overtake(
        raftcoord_cluster,
        lambda grant: int(fenced(grant, "GET", "stock") or 100),
        lambda grant, pieces: fenced(grant, "SET", "stock", pieces),
        redis.ResponseError,
    )


def test_keys(raftcoord_cluster: MemoryCluster, raftcoord_client: Client) -> None:
    write = partial(load(KEYS)["write"], raftcoord_client)
    overtake(
        raftcoord_cluster, lambda _: raftcoord_client.keys.get("stock", 100), write, GuardFailed
    )
