"""The status of a poller's workers in `ring members`, and its absence from `cluster show`."""

from typing import Any

from raftcoord.client.extensions import request
from tests.cli.helpers import Shell, lines
from tests.poller_statuses import FAILING, HEALTHY, INVALID, NO_STATUS, UNLISTED

HEADING = "id weight state zone address session"
STATUS = "keys failing overdue listing error"


def publish(shell: Shell, member: str, status: Any, **fields: Any) -> None:
    body = {"meta": {"poller": status}, **fields}
    request(shell.client, "PUT", f"/v1/rings/r/members/{member}", body)


def table(shell: Shell) -> list[str]:
    return lines(shell("ring", "members", "r").output)


def test_members_shows_the_status_last(shell: Shell) -> None:
    shell.client.ring("r").configure(partitions=2)
    publish(shell, "a", HEALTHY)
    publish(shell, "b", FAILING)
    publish(shell, "c", UNLISTED, state="draining")
    a, b, c = shell.json("ring", "members", "r")
    assert table(shell) == [
        f"{HEADING} count partitions {STATUS}",
        f"a 1.0 active - - - 1 {a['partitions'][0]} 40 0 0 - -",
        f"b 1.0 active - - - 1 {b['partitions'][0]} 30 3 1 - key acme: OSError: down",
        "c 1.0 draining - - - 0 - 0 0 0 fails listing: OSError: down",
    ]
    assert c.keys() == {"id", "weight", "state", "meta", "partitions", "moving"}
    assert c["meta"] == {"poller": UNLISTED}


def test_invalid_statuses_count_as_absent(shell: Shell) -> None:
    request(shell.client, "PUT", "/v1/rings/r/members/plain", {})
    for number, status in enumerate(NO_STATUS):
        publish(shell, f"other-{number}", status)
    assert table(shell)[0] == HEADING
    for number, status in enumerate(INVALID):
        publish(shell, f"worker-{number}", status)
    heading, *rows = table(shell)
    assert heading == f"{HEADING} {STATUS}"
    assert {row.partition(" ")[2] for row in rows} == {"1.0 active" + " -" * 8}


def test_error_is_escaped_and_shortened(shell: Shell) -> None:
    publish(shell, "a", FAILING | {"error": "\x1b[2J\n\u202e" + "x" * 3_000})
    _, row = table(shell)
    assert row.isprintable()
    assert "[2J" in row
    assert row.endswith("\\u202e" + "x" * 194)


def test_failing_poller_is_no_problem_of_the_cluster(shell: Shell) -> None:
    publish(shell, "a", FAILING)
    publish(shell, "b", UNLISTED, state="draining")
    assert "poller" not in shell("cluster", "show", code=0).output
