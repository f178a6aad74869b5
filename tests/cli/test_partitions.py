"""The `ring` commands on a ring with partitions."""

import json
from typing import Any

import pytest

from raftcoord.cli.rings.partitions import LIST_WIDTH, abridged
from raftcoord.client.extensions import request
from tests.cli.helpers import Shell, lines

NAMES = ["acme", "globex", "hooli", "initech"]
HEADING = "id weight state zone address session"


def send(shell: Shell, method: str, path: str, **body: Any) -> Any:
    return request(shell.client, method, f"/v1/{path}", body or None).value


def join(shell: Shell, member: str) -> dict[str, int]:
    """Add a member to the ring r, and return its session and the ring's version."""
    session = send(shell, "POST", "sessions", ttl=600)["id"]
    joined = send(shell, "PUT", f"rings/r/members/{member}", session=session)
    return {"session": session, "version": joined["version"]}


def test_members_shows_partitions_and_their_moves_until_the_acknowledgement(shell: Shell) -> None:
    shell.client.ring("r").configure(partitions=NAMES, handoff=True)
    first, second = join(shell, "a"), join(shell, "b")
    a, b = shell.json("ring", "members", "r")
    assert sorted(a["partitions"] + b["partitions"]) == NAMES
    moves = [{"id": name, "from": "a", "to": "b"} for name in b["partitions"]]
    assert a["moving"] == b["moving"] == moves
    settled = [
        f"{HEADING} count partitions",
        f"a 1.0 active - - {first['session']} 2 {', '.join(a['partitions'])}",
        f"b 1.0 active - - {second['session']} 2 {', '.join(b['partitions'])}",
    ]
    moving = ["", "moving from to count partitions", f"a b 2 {', '.join(b['partitions'])}"]
    assert lines(shell("ring", "members", "r").output) == settled + moving
    send(shell, "POST", "rings/r/members/a/ack", **first | {"version": second["version"]})
    assert lines(shell("ring", "members", "r").output) == settled
    assert [member["moving"] for member in shell.json("ring", "members", "r")] == [[], []]


def test_members_shows_partitions_that_wait_for_a_departed_member(shell: Shell) -> None:
    shell.client.ring("r").configure(partitions=["a\u202eb"], handoff=True)
    join(shell, "a")
    send(shell, "DELETE", "rings/r/members/a")
    assert lines(shell("ring", "members", "r").output)[-1] == "a - 1 a\\u202eb"
    done = shell("ring", "members", "r", "--json")
    assert json.loads(done.stdout) == []
    assert "wait for a member that has left: 1" in done.stderr


def test_long_list_is_shortened_in_the_table_and_complete_in_json(shell: Shell) -> None:
    shell.client.ring("r").configure(partitions=1_024)
    join(shell, "a")
    assert shell.json("ring", "members", "r")[0]["partitions"] == list(range(1_024))
    row = lines(shell("ring", "members", "r").output)[1]
    assert row.endswith(f" 1024 {', '.join(map(str, range(15)))}, and 1009 more")
    long_name = "x" * (LIST_WIDTH + 1)
    assert abridged([long_name, "y"]) == [long_name, "and 1 more"]


def test_only_rings_with_partitions_get_more_columns_and_fields(shell: Shell) -> None:
    send(shell, "PUT", "rings/classic/members/m", weight=1)
    assert lines(shell("ring", "members", "classic").output)[0] == HEADING
    assert shell.json("ring", "members", "classic") == [{"id": "m", "weight": 1, "state": "active"}]
    assert lines(shell("ring", "plan", "classic", "1").output) == ["from to first last share"]
    shell.client.ring("named").configure(partitions=NAMES)
    shell.client.ring("numbered").configure(partitions=64)
    shell.client.ring("empty").configure(partitions=[])
    assert lines(shell("ring", "ls").output) == [
        "name version hash members virtual nodes replicas handoff partitions",
        "classic 1 md5 1 128 1 no -",
        "empty 1 partitions 0 - 1 no 0",
        "named 1 partitions 0 - 1 no 4",
        "numbered 1 partitions 0 - 1 no 64",
    ]


@pytest.mark.parametrize("partitions", [NAMES, 16])
def test_plan_names_the_partitions_that_move(shell: Shell, partitions: int | list[str]) -> None:
    shell.client.ring("r").configure(partitions=partitions)
    versions = [str(join(shell, member)["version"]) for member in "ab"]
    gained = shell.json("ring", "members", "r")[1]["partitions"]
    ranges = shell.json("ring", "plan", "r", *versions)["ranges"]
    assert sorted(one for moved in ranges for one in moved["partitions"]) == gained
    heading, *rows = lines(shell("ring", "plan", "r", *versions).output)
    assert heading.endswith("share partitions")
    listed = [", ".join(map(str, moved["partitions"])) or "-" for moved in ranges]
    assert [row.partition("% ")[2] for row in rows] == listed
