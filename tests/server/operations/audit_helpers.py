"""A server with an audit log that a test can read back."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from raftcoord.machine.machine import Applied
from raftcoord.server.operations.audit.file import AuditFile
from raftcoord.server.operations.audit.log import Audit
from tests.server.handling.access_helpers import ApiClient, locked_down
from tests.server.harness import Harness


class AuditLog:
    """Audit log in a file that the test can read back."""

    def __init__(self, path: Path, *, reads: bool = False) -> None:
        self.path = path
        self.audit = Audit(AuditFile(str(path)), reads=reads)
        self.audit.gateway, self.audit.boot = "n1", 1

    def lines(self) -> list[dict[str, Any]]:
        """Close the log and return its parsed lines."""
        self.audit.file.close()
        return [json.loads(line) for line in self.path.read_text().splitlines()]


@asynccontextmanager
async def audited(
    path: Path, *, host: str = "127.0.0.1", **how: bool
) -> AsyncIterator[tuple[Harness, ApiClient, AuditLog]]:
    async with locked_down(simple="scripts", host=host) as (server, admin):
        log = AuditLog(path, **how)
        log.audit.client_request_id = server.gateway.client_request_id
        on_applied = server.node.on_applied

        def applied(revision: int, what: Applied) -> None:
            for one in what.each():
                log.audit.applied(one.revision, one)
            on_applied(revision, what)

        server.node.on_applied = applied
        object.__setattr__(server.context, "audit", log.audit)
        yield server, admin, log
