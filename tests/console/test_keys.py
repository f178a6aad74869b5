"""The console's pages for keys, in a real browser."""

import json
from base64 import b64decode, b64encode
from urllib.parse import quote

from playwright.sync_api import Page, expect

from raftcoord.testing import MemoryCluster
from tests.console.helpers import HOSTILE, Caller, Open, sign_in, visit


def edit(page: Page, key: str, old: str, new: str) -> None:
    """Open the editor of a key and replace a part of its text."""
    page.evaluate("hash => { location.hash = hash }", f"#/keys/{quote(key, safe='')}")
    page.get_by_role("button", name=f"Edit: {key}").click()
    field = page.get_by_role("textbox", name="Value")
    assert old in field.input_value()
    field.fill(field.input_value().replace(old, new))


def save(page: Page) -> None:
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("dialog")).to_be_hidden()


def test_key_is_created_shown_and_deleted(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    api, name = Caller(raftcoord_cluster), f"a/../50% #?{HOSTILE}"
    api("PUT", "keys", "taken", body={"value": 1})
    page = visit(window(), raftcoord_cluster, "keys")
    page.get_by_role("button", name="New key").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_label("Value").fill(HOSTILE)
    for key, form, problem in (
        ("", "text", "name"),
        ("taken", "text", "exists"),
        (name, "json", "JSON"),
        (name, "hex", "hexadecimal"),
    ):
        dialog.get_by_label("Key").fill(key)
        dialog.get_by_label("Format").select_option(form)
        dialog.get_by_role("button", name="Create").click()
        expect(dialog.get_by_role("alert")).to_contain_text(problem)
    dialog.get_by_label("Format").select_option("text")
    dialog.get_by_role("button", name="Create").click()
    shown = page.get_by_role("region", name="Value")
    expect(shown).to_contain_text(HOSTILE.replace("\u202e", "\\u202e"))
    assert page.locator("main img").count() == 0
    assert api("GET", "keys", name)["value"] == HOSTILE
    api("PUT", "keys", name, body={"value": {"a": [1, {}], "b": []}})
    expect(shown).to_contain_text('"b"')
    assert shown.text_content() == json.dumps({"a": [1, {}], "b": []}, indent=2)
    page.get_by_role("button", name="Delete").click()
    dialog.get_by_role("button", name="Delete").click()
    expect(page.locator("tbody tr")).to_have_count(1)
    assert [(one["key"], one["value"]) for one in api("GET", "keys")["keys"]] == [("taken", 1)]


def test_edit_changes_only_what_was_typed(window: Open, raftcoord_cluster: MemoryCluster) -> None:
    api = Caller(raftcoord_cluster)
    page = visit(window(), raftcoord_cluster, "keys")
    exact = {"2": 2**63 - 1, "1": 1.0, "value": ['\\"]\u202e', 1e100, None], "name": "old"}
    for key, value in (("value", exact), ("text", "old\n 42\n"), ("crlf", "old\r\n")):
        api("PUT", "keys", key, body={"value": value})
        edit(page, key, "old", "new")
        save(page)
        stored = json.dumps(api("GET", "keys", key)["value"])
        assert stored == json.dumps(value).replace("old", "new")
    for key, data, old, new in (
        ("raw", "\ufeffAZ 节点\n".encode(), "AZ", "BZ"),
        ("binary", b"AZ\x00\xff\r\n" + bytes(20), "41 5a", "42 5A"),
    ):
        api("PUT", "keys", key, body={"data": b64encode(data).decode()})
        edit(page, key, old, new)
        save(page)
        assert b64decode(api("GET", "keys", key)["data"]) == data.replace(b"AZ", b"BZ")


def test_edit_keeps_the_lifetime_and_never_overwrites_another_change(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    api = Caller(raftcoord_cluster)
    session = api("POST", "sessions", body={"ttl": 600})["id"]
    api("PUT", "keys", "web", body={"value": "old", "session": session, "ttl": 500})
    page = visit(window(), raftcoord_cluster, "keys")
    edit(page, "web", "old", "new")
    raftcoord_cluster.advance(200)
    save(page)
    found = api("GET", "keys", "web")
    assert (found["value"], found["session"]) == ("new", session)
    assert 100 < found["expires_in"] < 400
    expect(page.get_by_role("region", name="Value")).to_have_text("new")
    edit(page, "web", "new", "mine")
    api("PUT", "keys", "web", body={"value": "theirs"})
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("alert")).to_contain_text("changed")
    expect(page.get_by_role("textbox", name="Value")).to_have_value("mine")
    assert api("GET", "keys", "web")["value"] == "theirs"


def test_reader_of_one_prefix_pages_through_its_keys(
    window: Open, raftcoord_cluster: MemoryCluster
) -> None:
    begun = Caller(raftcoord_cluster)("POST", "access:begin", body={"identity": "root"})
    admin = Caller(raftcoord_cluster, begun["credential"])
    names = ["secret", *(f"shop/{'long/' * 60}{number:02}" for number in range(52))]
    puts = [{"op": "put", "key": name, "value": name[-2:]} for name in names]
    admin("POST", "keys:commit", body={"operations": puts})
    rules = [{"verb": "read", "kind": "keys", "prefix": "shop/"}]
    admin("PUT", "roles", "shop", body={"rules": rules})
    admin("PUT", "identities", "ann", body={"roles": ["shop"]})
    opened = window()
    page = opened.page
    page.goto(f"http://{raftcoord_cluster.address}/#/keys?view=flat")
    sign_in(page, admin("POST", "identities", "ann", "credentials")["credential"])
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(50)
    expect(page.get_by_role("button", name="New key")).to_be_disabled()
    page.get_by_role("button", name="Next").click()
    expect(rows).to_have_count(2)
    for width, height in ((1200, 48), (360, 60)):
        page.set_viewport_size({"width": width, "height": 740})
        assert rows.first.evaluate("row => row.offsetHeight") < height, "the name wraps"
    page.get_by_role("link", name=names[-1]).click()
    expect(page.get_by_role("region", name="Value")).to_have_text("51")
    expect(page.get_by_role("button", name="Edit")).to_be_disabled()
    assert not [request for request in opened.requests if "/v1/watch" in request.url]
