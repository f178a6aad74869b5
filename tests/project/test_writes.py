"""Check that routes write only through `submit`, which handles the `Idempotency-Key`."""

import re

from tests.project.runner import ROOT

DIRECT = re.compile(r"gateway\.(submit|send|acquire|send_acquire)\(")


def test_no_route_puts_a_command_into_the_log_by_itself() -> None:
    routes = sorted((ROOT / "raftcoord" / "server" / "routes").glob("*.py"))
    assert any("await submit(front, call, " in path.read_text() for path in routes)
    assert [path.name for path in routes if DIRECT.search(path.read_text())] == []
