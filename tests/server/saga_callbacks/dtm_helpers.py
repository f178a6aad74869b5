"""A leader that serves dtm's routes and calls scripted branches."""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from typing import Any

from yarl import URL

from raftcoord.server.app import build
from raftcoord.server.config.sections import DtmConfig
from raftcoord.server.connections.server import HttpServer
from raftcoord.server.context import AppContext
from raftcoord.server.handling.auth import Auth
from raftcoord.server.saga_callbacks.sender import HttpRequest, HttpResponse
from raftcoord.server.saga_callbacks.urls import AllowList
from tests.server.harness import Connection, Reply
from tests.server.saga_callbacks.leader import Leader, in_skipped_time

DAY = 86_400
CHECK = {"query_prepared": "http://r/check"}


class Dtm(Leader):
    """Leader that serves dtm's routes, with branches that respond as scripted in `responses`."""

    def __init__(self, enabled: bool = True, **settings: float) -> None:
        config = DtmConfig(**settings)
        super().__init__(dtm_timeout=config.branch_timeout)
        self.responses: dict[str, tuple[Any, ...]] = {}
        self.sent: list[HttpRequest] = []
        self.sender.send = self._branch
        allowed, auth = AllowList(["http://r/"]), Auth(simple="legacy")
        context = AppContext(self.gateway, self.node.status, allowed, auth=auth, dtm=config)
        app = build(context, revision=int, incident=str, dtm_protocol=enabled)
        self._http = HttpServer(app, limit=100)

    async def _branch(self, request: HttpRequest) -> HttpResponse:
        self.sent.append(request)
        return HttpResponse(*self.responses.get(URL(request.url).name, (200,)))

    async def request(self, *arguments: Any) -> Reply:
        ours, theirs = socket.socketpair()
        await asyncio.get_running_loop().connect_accepted_socket(self._http, theirs)
        connection = Connection(*await asyncio.open_connection(sock=ours))
        try:
            return await connection.request(*arguments)
        finally:
            connection.close()

    async def call(self, route: str, kind: str, steps: int = 0, **fields: Any) -> int:
        """Send a request with this many steps and return its status. `text` is its body."""
        urls = [{"action": f"http://r/do{n}", "compensate": f"http://r/undo{n}"} for n in range(99)]
        payloads = [f"[{n + 1}]" for n in range(steps)]
        body = {"gid": "g", "trans_type": kind, "steps": urls[1 : steps + 1], "payloads": payloads}
        if "own" in fields:
            body["steps"] = fields.pop("own")
        reply = await self.request("POST", f"/api/dtmsvr/{route}", body | fields)
        self.text = reply.body.decode()
        for word, status in (("SUCCESS", 200), ("FAILURE", 409), ("ONGOING", 425)):
            assert (word in self.text) == (reply.status == status), self.text
        return reply.status

    async def register(self, n: int, route: str = "registerBranch", data: str = "{}") -> int:
        urls = {"confirm": f"http://r/do{n}", "cancel": f"http://r/undo{n}"}
        return await self.call(route, "tcc", branch_id=f"{n:02}", data=data, **urls)

    async def query(self) -> Any:
        return (await self.request("GET", "/api/dtmsvr/query?gid=g")).json()

    async def after(self, seconds: float = 0.1) -> str:
        """Let time pass. Return the requests since the last call, followed by the status."""
        await asyncio.sleep(seconds)
        self.node.append(b"")
        await asyncio.sleep(0.01)
        sent, self.sent = self.sent, []
        status = ((await self.query())["transaction"] or {}).get("status", "unknown")
        return " ".join([*(URL(request.url).name for request in sent), status])

    def restart(self, chunks: Any = None) -> None:
        """Continue as a new leader that has loaded a snapshot."""
        self.step_down()
        self.machine.restore(list(chunks or self.machine.pack()))
        self.node.leads = True
        self.notifier.leader_changed()

    async def operate(self, action: str) -> None:
        assert (await self.request("POST", f"/v1/transactions/1/{action}")).status == 200


def with_dtm(test: Callable[[Dtm], Awaitable[None]]) -> Callable[[], None]:
    """Run a test, then check that its transactions leave nothing behind."""

    async def run() -> None:
        await test(dtm := Dtm())
        await asyncio.sleep(2 * 3_600)
        dtm.node.append(b"")
        transactions = dtm.machine.transactions
        assert not dtm.machine.alarms
        assert not transactions.progress.plans.rows
        assert not transactions.callbacks.table.rows
        assert transactions.bytes == 0 or transactions.ancestors  # a restore leaves a row

    return in_skipped_time(run)
