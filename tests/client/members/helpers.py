"""A fixture that limits clients to the conditions of one feature level."""

from __future__ import annotations

import pytest

from raftcoord.client.rings.records import MemberRecord


@pytest.fixture(params=[1, 3, 4], ids="level-{}".format)
def level(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make clients use only the conditions of one feature level."""

    async def reported(_: MemberRecord) -> int:
        return int(request.param)

    monkeypatch.setattr(MemberRecord, "_level", reported)
