"""`raftcoord key`, and keys in the output of other commands."""

import json
import os
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from raftcoord.cli.keys.values import MAX_INPUT, print_value
from raftcoord.client.sync.keys import KeyWatch
from raftcoord.client.sync.watches import Watch
from raftcoord.testing import MemoryCluster
from tests.cli.helpers import Shell
from tests.project.runner import ROOT

BOM = "\ufeff".encode()
ESCAPES = "\x1b[31m\u202e"


@pytest.fixture(scope="module")
def connected() -> Iterator[Shell]:
    with MemoryCluster() as cluster, cluster.client() as client:
        yield Shell(cluster.address, client)


@pytest.fixture
def shell(connected: Shell) -> Shell:
    connected.client.keys.delete_prefix("", all_keys=True)
    return connected


def test_get_prints_the_argument_of_put(shell: Shell) -> None:
    values = (42, -1.5, 1.0, 2**63 - 1, True, None, {"a": [1, "é"]}, [])
    texts = ("", "hi", '"hi"', "1.10", "007", "1e3", "-0", "NaN", "9" * 30, " 1", "a\n", ESCAPES)
    for value in (*values, *texts):
        argument = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
        assert shell("key", "put", "k", argument).output == ""
        assert repr(shell.client.keys.get("k", "missing")) == repr(value)
        assert shell("key", "get", "k").stdout_bytes.decode() == f"{argument}\n"


def test_format_can_be_chosen(shell: Shell) -> None:
    for form, argument, value in (("text", "42", "42"), ("json", '"a"', "a"), ("bytes", "4", b"4")):
        shell("key", "put", "k", argument, "--as", form)
        assert shell.client.keys.get("k") == value
    assert shell("key", "put", "k", "{'a': 1}").output == ""
    assert "JSON" in shell("key", "put", "k", "[NaN]", "--as", "json", code=64).output
    assert "UTF-8" in shell("key", "put", "k", "--as", "text", stdin=b"\xe4", code=64).output
    assert shell.client.keys.get("k") == "{'a': 1}"


def test_values_come_from_stdin_and_files(shell: Shell, tmp_path: Path) -> None:
    file = tmp_path / "value"
    for content, value in (
        (BOM + b'{\r\n  "a": 1\r\n}\r\n', {"a": 1}),
        (b"42\r\n", 42),
        (b"a\nb\n\n", "a\nb\n"),
        (b"\xff\xfe\n", b"\xff\xfe\n"),
        (b"a\0\n", b"a\0\n"),
    ):
        file.write_bytes(content)
        for source in ((), ("-",), ("--file", str(file))):
            shell.client.keys.delete("k")
            shell("key", "put", "k", *source, stdin=b"" if "--file" in source else content)
            assert shell.client.keys.get("k") == value
        shell("key", "put", "k", "--as", "bytes", stdin=content)
        assert shell("key", "get", "k").stdout_bytes == content


LIMITS = '{"burst": 20, "city": "Köln"}'


@pytest.mark.parametrize(
    ("content", "value"),
    [
        (b"", ""),
        (b"burst: 20", "burst: 20"),
        (LIMITS[:12].encode(), LIMITS[:12]),
        (f"{LIMITS} // limits".encode(), f"{LIMITS} // limits"),
        (b"[NaN]", "[NaN]"),
        (LIMITS.encode("latin-1"), LIMITS.encode("latin-1")),
        (LIMITS.encode("utf-16")[:-3], LIMITS.encode("utf-16")[:-3]),
        (LIMITS.encode() + bytes(8), LIMITS.encode() + bytes(8)),
    ],
)
def test_invalid_json_is_rejected_only_in_a_json_file(
    shell: Shell, tmp_path: Path, content: bytes, value: str | bytes
) -> None:
    json_file, other = tmp_path / "limits.JSON", tmp_path / "limits.jsonc"
    for file in json_file, other:
        file.write_bytes(content)
    shell.client.keys.put("k", "kept")
    assert "not valid JSON" in shell("key", "put", "k", "--file", str(json_file), code=64).output
    assert shell.client.keys.get("k") == "kept"
    form = "bytes" if isinstance(value, bytes) else "text"
    for source in ("-",), ("--file", str(other)), ("--file", str(json_file), "--as", form):
        shell.client.keys.delete("k")
        assert shell("key", "put", "k", *source, stdin=content).output == ""
        assert shell.client.keys.get("k") == value


def test_name_of_a_valid_json_file_does_not_choose_the_format(shell: Shell, tmp_path: Path) -> None:
    file = tmp_path / "limits.json"
    for content, value in (
        (BOM + f"{LIMITS}\r\n".encode(), json.loads(LIMITS)),
        (b'"blue"', '"blue"'),
        (LIMITS.encode("utf-16"), LIMITS.encode("utf-16")),
    ):
        file.write_bytes(content)
        assert shell("key", "put", "k", "--file", str(file)).output == ""
        assert shell.client.keys.get("k") == value


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_chosen_format_converts_utf_16(shell: Shell, encoding: str) -> None:
    for form, value in (("json", {"burst": 20}), ("text", '{"burst": 20}')):
        shell("key", "put", "k", "--as", form, stdin='{"burst": 20}\r\n'.encode(encoding))
        assert shell.client.keys.get("k") == value


def test_get_prints_numbers_as_an_etcd_client_wrote_them(shell: Shell) -> None:
    for text in ("1e3", "-0", "0.10000000000000000001", "42", "1.10"):
        put = {"key": b64encode(b"k").decode(), "value": b64encode(text.encode()).decode()}
        urlopen(f"http://{shell.address}/v3/kv/put", json.dumps(put).encode()).close()
        assert shell("key", "get", "k").stdout == f"{text}\n"
    assert shell.client.keys.get("k") == shell.json("key", "get", "k")["value"] == 1.1
    shell.client.keys.put("large", 1e22)
    assert shell("key", "get", "large").stdout == "1e+22\n"


def test_ttl_may_have_units(shell: Shell) -> None:
    for ttl, seconds in (("10m", 600), ("1h30m", 5_400), ("2 d", 172_800), ("9e2", 900)):
        shell("key", "put", "k", "1", "--ttl", ttl)
        assert seconds - 60 < shell.json("key", "get", "k")["expires_in"] <= seconds
    assert "'31d'; allowed: " in shell("key", "put", "k", "1", "--ttl", "31d", code=64).output


def test_mistakes_change_nothing(shell: Shell) -> None:
    shell.client.keys.put("k", "kept")
    for words in (
        ("put", "k"),
        ("put", "k", "a", "--file", "-"),
        ("put", "k", "--file", "missing"),
        ("put", "k", "--fenecd"),
        ("put", "k", "a", "--ttl", "0"),
        ("put", "k", "a", "--ttl", "-5"),
        ("put", "k", "a", "--fenced"),
        ("put", "k", "a" * 300_000),
        ("put", "k", "[" * 20 + "]" * 20),
        ("put", "t\udce4glich", "a"),
        ("delete", "--prefix", ""),
        ("delete", "--prefix"),
        ("delete", "--all", "other"),
        ("delete", "--prefix", "k", "--if-version", "1"),
    ):
        shell("key", *words, code=64)
    shell("key", "put", "k", stdin=b"1" + b" " * MAX_INPUT, code=64)
    assert shell.client.keys.get("k") == "kept"


def test_versions_and_ttl(shell: Shell) -> None:
    assert "k" in shell("key", "get", "k", code=1).output
    version = shell.json("key", "put", "k", "-1", "--if-version", "0", "--ttl", "600")["version"]
    shell("key", "put", "k", "2", "--if-version", "0", code=1)
    shell("key", "delete", "k", "--if-version", str(version + 1), code=1)
    found = shell.json("key", "get", "k")
    assert (found["value"], found["version"]) == (-1, version)
    assert 0 < found["expires_in"] <= 600
    shell("key", "delete", "k", "--if-version", str(version))
    shell("key", "delete", "k", code=1)


def test_guarded_write_needs_the_lock(shell: Shell) -> None:
    with shell.client.lock("import") as grant:
        held = {"RAFTCOORD_LOCK": "import", "RAFTCOORD_TOKEN": str(grant.token)}
        guard = ("--guard", "import", str(grant.token))
        shell("key", "put", "k", "1", "--fenced", **held)
        shell("key", "put", "k", "2", *guard)
    for words in (("put", "k", "3"), ("delete", "k"), ("delete", "--prefix", "k")):
        shell("key", *words, "--fenced", code=1, **held)
        shell("key", *words, *guard, code=1)
    assert shell.client.keys.get("k") == 2


@pytest.mark.filterwarnings("error::UserWarning")  # --all is the confirmation
def test_list_and_delete_by_prefix(shell: Shell) -> None:
    shell.client.keys.commit(put={"a/\u202e": f"{ESCAPES}\n" * 99, "a/b": b"\xff\0", "b": None})
    table = shell("key", "ls", "a/").stdout.splitlines()
    assert len(table) == 3
    assert all(line.isprintable() and len(line) < 120 for line in table)
    assert shell("key", "list", "--names").stdout.split() == ["a/b", "a/\\u202e", "b"]
    assert shell.json("key", "list", "--names", "b") == ["b"]
    binary, text = shell.json("key", "list", "a/")
    assert (binary["data"], text["value"]) == ("/wA=", f"{ESCAPES}\n" * 99)
    assert shell.json("key", "delete", "--prefix", "a/") == {"deleted": 2}
    shell("key", "delete", "a/", "--prefix", code=1)
    assert shell.json("key", "delete", "--all") == {"deleted": 1}


def test_terminal_gets_escapes(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    print_value(f"a\tb\n{ESCAPES}\r")
    print_value(b"\xff\x1b")
    assert capsys.readouterr().out == "a\tb\n\\x1b[31m\\u202e\\r\n\\xff\\x1b\n"


def end_watches_after(count: int, kind: type, monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Make watches end after `count` changes. Return a list that receives the closed ones."""
    closed, close = [], kind.close
    monkeypatch.setattr(kind, "__iter__", lambda watch: (next(watch) for _ in range(count)))
    monkeypatch.setattr(kind, "close", lambda watch: (closed.append(watch), close(watch)))
    return closed


def test_watch_prints_one_line_per_change(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    keys = shell.client.keys
    since = keys.put("other", 0)
    keys.put("a/1", "x\ny")
    keys.put("other", 1)
    keys.delete("a/1")
    closed = end_watches_after(2, KeyWatch, monkeypatch)
    words = ("key", "watch", "a/", "--since", str(since))
    assert shell(*words).stdout == f"{since + 1} put a/1 x\\ny\n{since + 3} delete a/1\n"
    assert closed
    put, deletion = map(json.loads, shell(*words, "--json").stdout.splitlines())
    assert (put["value"], deletion["deleted"]) == ("x\ny", True)


def test_exact_watch_of_a_key_omits_longer_names(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    since = shell.client.keys.put("shard-10", "a") - 1
    shell.client.keys.put("shard-1", "b")
    end_watches_after(2, KeyWatch, monkeypatch)
    output = shell("key", "watch", "shard-1", "--exact", "--since", str(since)).stdout
    assert output == f"{since + 2} put shard-1 b\n"
    shell("key", "watch", "--exact", code=64)


def test_exact_watch_of_a_path_omits_longer_names(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("shard-10", "shard-1"):
        shell.client.lock(name).acquire().release()
    closed = end_watches_after(4, Watch, monkeypatch)
    output = shell("watch", "locks/shard-1", "--exact", "--since", "0").stdout
    assert [line.split()[2] for line in output.splitlines()] == ["locks/shard-1"] * 2
    assert closed
    shell("watch", "locks/", "--exact", code=64)


def test_closed_pipe_ends_a_watch_successfully(shell: Shell) -> None:
    since = shell.client.keys.put("k", 1) - 1
    words = ["key", "watch", "--since", str(since), "--nodes", shell.address]
    command = [sys.executable, "-m", "raftcoord", *words]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdout=pipe, stderr=pipe) as child:
        try:
            assert b"put k 1" in child.stdout.readline()
            child.stdout.close()
            shell.client.keys.put("k", 2)
            assert (child.wait(60), child.stderr.read()) == (0, b"")
        finally:
            child.kill()


def test_closed_pipe_does_not_hide_a_failure(shell: Shell) -> None:
    words = ["key", "put", "k", "1", "--if-version", "99", "--nodes", shell.address]
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing) as closed:
        command = [sys.executable, "-m", "raftcoord", *words]
        assert subprocess.run(command, cwd=ROOT, stderr=closed, check=False).returncode == 1


def test_other_commands_know_keys(shell: Shell) -> None:
    shell.client.keys.put("k", 1)
    for path in ("keys", "keys/", "keys/k"):
        assert "raftcoord key watch" in shell("watch", path, code=64).output
    (keys,) = (one for one in shell.json("budget")["features"] if one["name"] == "keys")
    assert keys["rows"] == 1
