"""Check that routes write only through `submit`, which handles the `Idempotency-Key`."""

import re

from tests.project.runner import ROOT

DIRECT = re.compile(r"gateway\.(submit|send)\(")


def test_no_route_bypasses_submit() -> None:
    routes = sorted((ROOT / "raftcoord" / "server" / "routes").glob("*.py"))
    assert any("await submit(context, request, " in path.read_text() for path in routes)
    assert [path.name for path in routes if DIRECT.search(path.read_text())] == []
