"""dtm's settings and a branch's refusal, on three real nodes."""

import threading
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.cluster.harness import wait_for
from tests.cluster.own_nodes import NAMES, OwnNodes

pytestmark = pytest.mark.slow
CONFIG = """\
[callbacks]
allow = ["{}"]
private = ["127.0.0.1/32"]
secret_file = "secret"
[dtm]
branch_timeout = 60
retention = 7200
"""
REASON = "branch 01 failed: Insufficient balance"


class Branch(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        with suppress(ConnectionError):
            self.send_response(409)
            self.end_headers()
            self.wfile.write(b"Insufficient balance")


def test_every_node_reports_the_refusal_after_the_leader_dies(tmp_path: Path) -> None:
    service = ThreadingHTTPServer(("127.0.0.1", 0), Branch)
    url = f"http://127.0.0.1:{service.server_port}/"
    saga = {"gid": "g", "trans_type": "saga", "steps": [{"action": url}], "wait_result": True}
    failure = (409, {"dtm_result": "FAILURE", "message": REASON})
    with closing(OwnNodes(tmp_path)) as nodes, service:
        nodes.more = CONFIG.format(url)
        nodes.configure()
        nodes.start(*NAMES, flags=("--init", "--http-dtm-protocol"))
        nodes.ready(*NAMES)
        wait_for(lambda: all(nodes.status(name)["level"] >= 4 for name in NAMES), "level 4")
        leader = nodes.leader()
        followers = [name for name in NAMES if name != leader]
        threading.Thread(target=service.serve_forever).start()
        try:
            assert nodes.ask(followers[0], "/api/dtmsvr/submit", saga) == failure
        finally:
            service.shutdown()
        nodes.stop(leader)
        nodes.leader()
        for name in followers:
            assert nodes.ask(name, "/api/dtmsvr/submit", saga) == failure
            found = nodes.ask(name, "/api/dtmsvr/query?gid=g")[1]
            assert found["transaction"]["rollback_reason"] == REASON
