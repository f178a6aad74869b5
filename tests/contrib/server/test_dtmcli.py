"""dtm's Python client and its MySQL barrier, while the leader is killed at every step."""

from __future__ import annotations

import json
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
from yarl import URL

from tests.cluster.harness import wait_for
from tests.cluster.own_nodes import NAMES, OwnNodes
from tests.contrib.harness import packages
from tests.contrib.harness.mysql_server import Server

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
SCHEMA = """
create database dtm_barrier;
create table dtm_barrier.barrier (trans_type text, gid char(64), branch_id char(20), op char(20),
    barrier_id char(2), reason text, primary key (gid, branch_id, op, barrier_id));
create table dtm_barrier.effects (id serial, gid text, what text)
"""
CALLBACKS = '[callbacks]\nallow = ["{}"]\nprivate = ["127.0.0.1/32"]\nsecret_file = "secret"\n'


@pytest.fixture(scope="module")
def mysql() -> Iterator[Server]:
    """Install dtmcli, and run MySQL with its barrier."""
    packages.load("dtmcli")
    with closing(Server("mysql")) as server:
        for statement in SCHEMA.split(";"):
            server.do(statement)
        yield server


class Branch(BaseHTTPRequestHandler):
    """Branch that commits its work behind dtmcli's barrier, and kills the leader if it did any."""

    server: Shop

    def do_POST(self) -> None:
        from dtmcli import barrier, utils

        query, shop = URL(self.path).query, self.server
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        guard, status, worked = barrier.BranchBarrier(**query), 200, []

        def work(cursor: Any) -> None:
            if json.loads(body) == "refuse":
                raise utils.DTMFailureError
            shop.record(query["gid"], f"{URL(self.path).name}:{json.loads(body)}", cursor)
            worked.append(True)

        with shop.lock, shop.connect() as connection:
            try:
                if self.command == "GET":
                    guard.query_prepared(connection.cursor())
                else:
                    guard.call(connection.cursor(), work)
            except utils.DTMFailureError:
                status = 409
            if worked:
                shop.kill_leader()
        self.send_response(status)
        self.end_headers()

    do_GET = do_POST


class Shop(ThreadingHTTPServer):
    """The branches' server. dtmcli takes a single URL, so its node, n1, is never killed."""

    def __init__(self, nodes: OwnNodes, mysql: Server) -> None:
        super().__init__(("127.0.0.1", 0), Branch)
        self.connect = partial(mysql.connect, "dtm_barrier")
        self.nodes, self.lock, self.kills = nodes, threading.RLock(), 0
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.dtm = f"http://127.0.0.1:{nodes.ports['n1'][1]}/api/dtmsvr"

    def record(self, gid: str, what: str, cursor: Any) -> None:
        cursor.execute("insert into effects (gid, what) values (%s, %s)", [gid, what])

    def kill_leader(self) -> None:
        """Kill and restart the leader. Return before the election."""
        with self.lock:
            self.nodes.ready(*NAMES)
            while (leader := self.nodes.leader()) == "n1":
                self.nodes.ask("n1", "/v1/cluster/transfer", {})
            self.nodes.stop(leader)
            self.nodes.start(leader)
            self.kills += 1

    def outcome(self, gid: str) -> str:
        """Wait for the end of a transaction. Return its effects, followed by its status."""

        def status() -> str:
            return self.nodes.ask("n1", f"/api/dtmsvr/query?gid={gid}")[1]["transaction"]["status"]

        wait_for(lambda: status() in ("succeed", "failed"), f"the end of {gid}", 180)
        with self.lock, self.connect() as connection, connection.cursor() as cursor:
            count = cursor.execute("select what from effects where gid = %s order by id", [gid])
            assert self.kills >= count
            self.kills = 0
            return " ".join([*(what for (what,) in cursor), status()])


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory, mysql: Server) -> Iterator[Shop]:
    folder = tmp_path_factory.mktemp("dtm")
    with closing(OwnNodes(folder)) as nodes, Shop(nodes, mysql) as shop:
        nodes.more = CALLBACKS.format(shop.url)
        nodes.configure()
        nodes.start("n1", flags=("--init", "--http-dtm-protocol"))
        nodes.start("n2", "n3", flags=("--init",))
        nodes.ready(*NAMES)
        wait_for(lambda: nodes.status("n1")["level"] >= 3, "feature level 3")
        threading.Thread(target=shop.serve_forever).start()
        yield shop
        shop.shutdown()


@pytest.fixture
def gid(shop: Shop) -> str:
    from dtmcli import utils

    return utils.gen_gid(shop.dtm)


@pytest.mark.parametrize(
    ("second", "expected"),
    [("b", "try:a try:b confirm:b confirm:a succeed"), ("refuse", "try:a cancel:a failed")],
)
def test_tcc(shop: Shop, gid: str, second: str, expected: str) -> None:
    from dtmcli import tcc

    def reserve(transaction: Any) -> None:
        urls = [f"{shop.url}/{op}" for op in ("try", "confirm", "cancel")]
        for body in ("a", second):
            transaction.call_branch(body, *urls)

    assert tcc.tcc_global_transaction(shop.dtm, gid, reserve) == (gid if second == "b" else "")
    assert shop.outcome(gid) == expected


@pytest.mark.parametrize(
    ("third", "expected"), [("c", "do:c succeed"), ("refuse", "undo:b undo:a failed")]
)
def test_saga(shop: Shop, gid: str, third: str, expected: str) -> None:
    from dtmcli import saga

    order = saga.Saga(shop.dtm, gid)
    for body in ("a", "b", third):
        order.add(body, f"{shop.url}/do", f"{shop.url}/undo")
    shop.kill_leader()
    order.submit()
    assert shop.outcome(gid) == f"do:a do:b {expected}"


def test_message(shop: Shop, gid: str) -> None:
    from dtmcli import msg

    msg.Msg(shop.dtm, gid).add("a", f"{shop.url}/do").add("b", f"{shop.url}/do").submit()
    assert shop.outcome(gid) == "do:a do:b succeed"


@pytest.mark.parametrize("exits", ["never", "before its commit", "after its commit"])
def test_message_with_database(shop: Shop, gid: str, exits: str) -> None:
    from dtmcli import msg

    def work(cursor: Any) -> None:
        shop.record(gid, "local", cursor)
        shop.kill_leader()
        if exits == "before its commit":
            sys.exit()

    message = msg.Msg(shop.dtm, gid).add("a", f"{shop.url}/do")
    with shop.connect() as connection:
        send = partial(message.do_and_submit_db, f"{shop.url}/check", connection.cursor(), work)
        if exits == "never":
            send()
        else:
            message.trans_base.timeout_to_fail, message.submit = 5, sys.exit
            with shop.lock, pytest.raises(SystemExit):
                send()
    assert shop.outcome(gid) == ("failed" if exits == "before its commit" else "local do:a succeed")
