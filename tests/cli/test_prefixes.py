"""Lists and watches for a team whose rules all have a prefix."""

import json
from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from raftcoord.cli import main
from raftcoord.client import Client
from raftcoord.testing import MemoryCluster

RULES = ("write * shop/", "read * shop/a", "read * mall/")


def run(credential: str, command: str, *more: str, code: int = 0) -> tuple[str, str]:
    """Return the lines of a command's result, and its message."""
    words = [*command.split(), *more]
    done = CliRunner().invoke(main, words, env={"RAFTCOORD_CREDENTIAL": credential})
    assert done.exit_code == code, (done.output, done.exception)
    lines = done.output.splitlines()
    messages = [line for line in lines if line.startswith("raftcoord: ")]
    return "\n".join(line for line in lines if line not in messages), "\n".join(messages)


@pytest.fixture(scope="module")
def shop() -> Iterator[str]:
    """Yield the team's credential for a cluster with resources of three teams."""
    with MemoryCluster() as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setenv("RAFTCOORD_NODES", cluster.address)
        admin = run("", "access begin")[0]
        run(admin, "access role shop", *(f"--allow={rule}" for rule in RULES))
        run(admin, "access identity shop --role shop")
        credential = run(admin, "access credential shop")[0]
        with Client(credential=admin) as root, Client(credential=credential) as team:
            for client, name in ((team, "shop/a"), (root, "bank/a"), (root, "mall/a")):
                send, quoted = client._core.request, name.replace("/", "%2F")
                session = send("POST", "/v1/sessions", {"ttl": 600, "meta": {"of": name}}).value
                holder = {"owner": "w", "session": session["id"]}
                send("POST", f"/v1/locks/{quoted}/acquire", holder)
                send("POST", f"/v1/elections/{quoted}/campaign", holder)
                send("PUT", f"/v1/keys/{quoted}", {"value": 1})
                send("PUT", f"/v1/rings/{quoted}", {})
                begin = {"key": name, "participants": ["p"], "timeout": 600}
                send("POST", "/v1/transactions", begin)
            yield credential


@pytest.mark.parametrize("group", ["lock", "election", "key", "ring", "tx"])
def test_a_list_shows_what_the_rules_allow(shop: str, group: str) -> None:
    def names(prefix: str) -> tuple[list[str], str]:
        output, message = run(shop, f"{group} ls --json {prefix}")
        return [entry.get("name") or entry["key"] for entry in json.loads(output)], message

    found, message = names("")
    assert found == (["shop/a", "mall/a"] if group == "tx" else ["mall/a", "shop/a"])
    assert message.endswith(" mall/ or shop/")
    assert names("sh")[0] == ["shop/a"]
    assert names("shop/") == (["shop/a"], "")
    assert run(shop, f"{group} ls bank/", code=77)[1].endswith(" mall/ or shop/")


def test_transactions_of_dtm_are_listed_by_their_key(shop: str) -> None:
    assert run(shop, "tx ls --json dtm/shop/") == ("[]", "")


def test_retry_selects_among_the_transactions_that_the_rules_allow(shop: str) -> None:
    def retried(words: str) -> str:
        output, message = run(shop, f"tx retry {words}")
        assert output == "Retried 0 transactions."
        return message

    assert retried("--all").endswith(" dtm/shop/ or shop/")  # it may only read mall/
    assert retried("--participant p --prefix sh").endswith(" start with shop/")
    assert retried("--prefix shop/") == ""
    assert "may not write" in run(shop, "tx retry --prefix mall/", code=77)[1]


def test_names_of_keys_are_listed(shop: str) -> None:
    assert run(shop, "key ls --names")[0] == "mall/a\nshop/a"


def test_own_sessions_are_listed_and_shown(shop: str) -> None:
    output, message = run(shop, "session ls --json")
    (session,) = json.loads(output)
    assert "sessions of your identity" in message
    assert "shop/a" in run(shop, f"session get {session['id']}")[0]


def test_a_forbidden_watch_says_what_to_type(shop: str) -> None:
    assert "try: raftcoord watch locks/mall/ or locks/shop/" in run(shop, "watch", code=77)[1]
    assert "try: raftcoord key watch mall/ or shop/" in run(shop, "key watch", code=77)[1]
