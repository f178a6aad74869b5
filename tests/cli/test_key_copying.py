"""`raftcoord key export` and `raftcoord key import`."""

import errno
import itertools
import json
import os
import stat
import subprocess
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from click.testing import Result

from raftcoord.cli.keys import batches, exporting, formats, importing, lookups
from raftcoord.client import Client, KeyEntry
from raftcoord.client.extensions import request
from raftcoord.client.keys.values import KEY_BYTES, MIN_TTL, VALUE_BYTES
from raftcoord.errors import Malformed
from raftcoord.server.routes.keys.values import MAX_CONTAINERS
from tests.cli.fixtures import credential_of
from tests.cli.helpers import Shell
from tests.client.harness import InspectedCluster
from tests.project.runner import ROOT

# The output of etcdctl 3.4.23.
HEADER = (
    '{"header":{"cluster_id":10482125384018832142,"member_id":11415893548517188710,"revision":7,'
    '"raft_term":2}'
)
ETCD = (
    f'{HEADER},"kvs":['
    '{"key":"YS9iaW4=","create_revision":6,"mod_revision":6,"version":1,"value":"/wAB"},'
    '{"key":"YS9lbXB0eQ==","create_revision":4,"mod_revision":4,"version":1},'
    '{"key":"YS9sZWFzZWQ=","create_revision":7,"mod_revision":7,"version":1,"value":"eA==",'
    '"lease":7234649044639289098},'
    '{"key":"YS92","create_revision":3,"mod_revision":3,"version":1,"value":"MS4xMA=="}],"count":4}'
)
POSIX_ONLY = pytest.mark.skipif(sys.platform == "win32", reason="needs a POSIX system")


@pytest.fixture
def shell(here: InspectedCluster) -> Iterator[Shell]:
    with here.client() as client:
        yield Shell(here.address, client)


def export_of(*entries: Any) -> str:
    return json.dumps({"format": "raftcoord-keys-1", "keys": entries})


def export_with(values: dict[str, Any]) -> str:
    return export_of(*({"key": key, "value": value} for key, value in values.items()))


def consul(key: str, value: bytes, flags: int = 0) -> dict[str, Any]:
    return {"key": key, "flags": flags, "value": b64encode(value).decode()}


def load(shell: Shell, text: str, *options: str, code: int = 0, **variables: str) -> Result:
    return shell("key", "import", "-", *options, stdin=text.encode(), code=code, **variables)


def counts(shell: Shell, text: str, *options: str) -> dict[str, int]:
    """Import a file, and return the numbers that are not 0."""
    found = json.loads(load(shell, text, *options, "--json").stdout)
    return {outcome: count for outcome, count in found.items() if count}


def stored(shell: Shell) -> dict[str, Any]:
    return {entry.key: entry.value for entry in shell.client.keys.list("")}


def lifetimes(shell: Shell) -> dict[str, float | None]:
    return {entry.key: entry.expires_in for entry in shell.client.keys.list("")}


def put_by_etcd(shell: Shell, key: bytes, value: bytes) -> None:
    body = {"key": b64encode(key).decode(), "value": b64encode(value).decode()}
    urlopen(f"http://{shell.address}/v3/kv/put", json.dumps(body).encode()).close()


def before_commit(monkeypatch: pytest.MonkeyPatch, number: int, act: Callable[[], object]) -> None:
    """Call a function once, before an import sends the commit with this number, from 1."""
    sent: list[None] = []

    def send(*arguments: Any, **options: Any) -> Any:
        sent.append(None)
        if len(sent) == number:
            act()
        return request(*arguments, **options)

    monkeypatch.setattr(importing, "request", send)


def test_round_trip_keeps_types(shell: Shell) -> None:
    numbers = (1, 1.0, True, -0.0, 1e22, 2**64 - 1, -(2**63))
    values = (*numbers, None, "1", b"1", "", b"", b"\xff\0", "é\x1b\u202e😀", {"b": [1.0], "a": {}})
    wanted = {f"app/é {number:02}": value for number, value in enumerate(values)}
    shell.client.keys.commit(wanted | {"other": 1})
    done = shell("key", "export", "app/")
    assert done.stdout.isascii()
    assert len(done.stdout.splitlines()) == len(values) + 2
    version = shell.client.keys.list("").version
    assert done.stderr == f"raftcoord: exported {len(values)} keys at version {version}\n"
    shell.client.keys.delete_prefix("", all_keys=True)
    result = load(shell, done.stdout)
    assert result.output == f"Keys: {len(values)} created, 0 replaced, 0 unchanged, 0 skipped.\n"
    assert repr(stored(shell)) == repr(wanted)
    version = shell.client.keys.list("").version
    assert counts(shell, done.stdout) == {"unchanged": len(values)}
    assert counts(shell, done.stdout, "--overwrite") == {"unchanged": len(values)}
    assert shell.client.keys.list("").version == version


def test_round_trip_keeps_the_remaining_ttl(shell: Shell, here: InspectedCluster) -> None:
    shell.client.keys.put("timed", 1, ttl=10_000)
    here.advance(4_000)
    text = shell("key", "export").stdout
    here.advance(7_000)
    assert counts(shell, text) == {"created": 1}
    assert lifetimes(shell) == {"timed": pytest.approx(6_000, abs=600)}
    here.advance(1_000)
    assert counts(shell, text, "--overwrite") == {"unchanged": 1}


def test_key_at_its_deadline_gets_a_valid_ttl() -> None:
    assert exporting._ttl(KeyEntry("k", 1, version=1, created=1, expires_in=0.0)) == MIN_TTL


def test_ephemeral_keys_are_imported_only_with_a_ttl(shell: Shell) -> None:
    shell.client.keys.put("service", "host", ephemeral=True)
    text = shell("key", "export").stdout
    shell.client.keys.delete("service")
    assert "skipping 1 key ('service')" in load(shell, text).stderr
    assert counts(shell, text) == {"skipped": 1}
    assert counts(shell, text, "--ephemeral-ttl", "1h") == {"created": 1}
    assert lifetimes(shell) == {"service": pytest.approx(3_600, abs=600)}


def test_export_keeps_an_etcd_clients_spelling_of_a_number(shell: Shell) -> None:
    put_by_etcd(shell, b"release", b"1.10")
    put_by_etcd(shell, b"share", b"1.5")
    done = shell("key", "export")
    assert "1 key ('release') as bytes" in done.stderr
    assert counts(shell, done.stdout) == {"unchanged": 2}
    shell.client.keys.delete_prefix("", all_keys=True)
    load(shell, done.stdout)
    assert stored(shell) == {"release": b"1.10", "share": 1.5}


def test_export_warns_of_names_that_import_rejects(shell: Shell) -> None:
    put_by_etcd(shell, b"a\nb", b"x")
    assert r"will reject 1 key ('a\nb')" in shell("key", "export").stderr


@pytest.mark.parametrize("number", [b"12345678901.123456789", b"1e-" + b"9" * 30])
def test_export_rounds_no_number_inside_an_etcd_clients_json(shell: Shell, number: bytes) -> None:
    exact = b'{"eur":%b}' % number
    put_by_etcd(shell, b"exact", exact)
    put_by_etcd(shell, b"spaced", b'{"a": [1.50, 1e-05]}')
    done = shell("key", "export")
    assert "1 key ('exact') as bytes" in done.stderr
    shell.client.keys.delete_prefix("", all_keys=True)
    load(shell, done.stdout)
    assert stored(shell) == {"exact": exact, "spaced": {"a": [1.5, 0.00001]}}


def test_the_bytes_that_an_etcd_client_has_stored_are_no_conflict(shell: Shell) -> None:
    values = {"port": b"8080", "pool": b'{"size": 5}', "host": b"db1"}
    for key, value in values.items():
        put_by_etcd(shell, key.encode(), value)
    text = json.dumps([consul(key, value) for key, value in values.items()])
    assert counts(shell, text) == counts(shell, text, "--overwrite") == {"unchanged": 3}
    assert stored(shell) == {"port": 8080, "pool": {"size": 5}, "host": b"db1"}


def test_exported_bytes_differ_from_the_json_that_they_spell(shell: Shell) -> None:
    shell.client.keys.put("port", b"8080")
    text = shell("key", "export").stdout
    shell.client.keys.put("port", 8080)
    assert "another value" in load(shell, text, code=1).stderr
    assert counts(shell, text, "--overwrite") == {"replaced": 1}
    assert stored(shell) == {"port": b"8080"}


def test_a_node_of_the_previous_release_is_named_as_the_cause(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reject(*_: Any, **__: str) -> None:
        raise Malformed("text is not a query parameter of this route", field="text")

    monkeypatch.setattr(lookups, "each_response", reject)
    assert "needs nodes of 0.9.0" in shell("key", "export", code=1).stderr


def test_export_omits_names_only_on_request(shell: Shell, tmp_path: Path) -> None:
    put_by_etcd(shell, b"a", b"x")
    put_by_etcd(shell, b"b\xff", b"x")
    refused = shell("key", "export", code=1)
    assert "not UTF-8" in refused.stderr
    assert refused.stdout == ""
    file = tmp_path / "keys.json"
    file.write_text("earlier")
    assert "--skip-non-utf8" in shell("key", "export", "--output", str(file), code=1).stderr
    assert file.read_text() == "earlier"
    done = shell("key", "export", "--skip-non-utf8")
    assert "not UTF-8" in done.stderr
    assert json.loads(done.stdout)["keys"] == [{"key": "a", "data": "eA=="}]
    assert "not UTF-8" not in shell("key", "export", "a").stderr


def test_export_has_one_version_despite_writes(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    each_response, writes = lookups.each_response, itertools.count()

    def write_first(*arguments: Any, **query: str) -> Iterator[dict[str, Any]]:
        shell.client.keys.commit(dict.fromkeys("abc", next(writes)))
        return each_response(*arguments, **query, limit="1")

    monkeypatch.setattr(lookups, "each_response", write_first)
    entries = json.loads(shell("key", "export").stdout)["keys"]
    assert entries == [{"key": key, "value": 0} for key in "abc"]
    assert next(writes) > 1


def test_empty_results_import_nothing(shell: Shell) -> None:
    for text in (shell("key", "export").stdout, "[]", HEADER + "}"):
        assert counts(shell, text) == {}


@POSIX_ONLY
def test_output_file_is_private_and_links_are_followed(shell: Shell, tmp_path: Path) -> None:
    version = shell.client.keys.put("password", "secret")
    file, link = tmp_path / "keys.json", tmp_path / "link"
    file.write_text("earlier")
    file.chmod(0o644)
    link.symlink_to(file)
    done = shell("--json", "key", "export", "-o", str(link))
    assert json.loads(done.stdout) == {"exported": 1, "version": version}
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert file.read_text() == shell("--json", "key", "export").stdout
    assert json.loads(shell("--json", "key", "import", str(file)).stdout)["unchanged"] == 1


@POSIX_ONLY
def test_output_into_a_named_pipe_keeps_the_pipe(shell: Shell, tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        shell("key", "export", "-o", str(pipe))
        assert json.load(reader)["keys"] == []


def test_failed_export_keeps_the_earlier_file(
    shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def render(*arguments: Any, **options: Any) -> Iterator[bytes]:
        yield b"{"
        raise OSError(errno.ENOSPC, "No space left")

    monkeypatch.setattr(formats, "render", render)
    file = tmp_path / "keys.json"
    file.write_text("earlier")
    done = shell("key", "export", "-o", str(file), code=74)
    assert f"{file} cannot be written: No space left" in done.stderr
    assert [one.read_text() for one in tmp_path.iterdir()] == ["earlier"]


def test_export_that_was_cut_off_is_rejected(shell: Shell) -> None:
    shell.client.keys.commit({"a": 1, "b": 2})
    lines = shell("key", "export").stdout.splitlines(keepends=True)
    for count in range(len(lines)):
        error = load(shell, "".join(lines[:count]), code=64).stderr
        assert ("incomplete" if count else "empty") in error


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_import_reads_files_from_windows(shell: Shell, encoding: str) -> None:
    text = json.dumps([consul("é", b"x")], indent=2, ensure_ascii=False).replace("\n", "\r\n")
    shell("key", "import", "-", stdin=text.encode(encoding))
    assert stored(shell) == {"é": b"x"}


def test_import_of_etcd_keeps_bytes_and_skips_leases(shell: Shell) -> None:
    assert counts(shell, ETCD) == {"created": 3, "skipped": 1}
    assert stored(shell) == {"a/bin": b"\xff\0\1", "a/empty": b"", "a/v": b"1.10"}
    assert counts(shell, ETCD, "--ephemeral-ttl", "1h") == {"created": 1, "unchanged": 3}
    assert lifetimes(shell)["a/leased"] == pytest.approx(3_600, abs=600)


def test_etcd_file_without_values_needs_its_own_option(shell: Shell) -> None:
    text = HEADER + ',"kvs":[{"key":"YQ==","version":1}],"count":1}'
    assert "--keys-only" in load(shell, text, code=64).stderr
    assert "--keys-only" in load(shell, text, "--as", "bytes", "--overwrite", code=64).stderr
    assert counts(shell, text, "--all-empty") == {"created": 1}


def test_import_of_consul_skips_folders_and_drops_flags(shell: Shell) -> None:
    null = {"key": "a/null", "flags": 0, "value": None, "namespace": "default"}
    entries = [consul("a/", b""), consul("a/b/", b"x"), consul("a/n", b"42", 2**64 - 1), null]
    done = load(shell, json.dumps(entries))
    assert "skipping 1 key ('a/')" in done.stderr
    assert "flags of 1 key ('a/n')" in done.stderr
    assert done.stdout == "Keys: 3 created, 0 replaced, 0 unchanged, 1 skipped.\n"
    assert stored(shell) == {"a/b/": b"x", "a/n": b"42", "a/null": b""}


def test_as_converts_the_values_of_other_systems(shell: Shell) -> None:
    text = json.dumps([consul("a", b'{"x": 1}'), consul("b", b"1.10")])
    for form, values in (
        ("auto", [{"x": 1}, "1.10"]),
        ("json", [{"x": 1}, 1.1]),
        ("text", ['{"x": 1}', "1.10"]),
    ):
        load(shell, text, "--as", form, "--overwrite")
        assert list(stored(shell).values()) == values
    assert "key 'a/bin' (YS9iaW4= in the file)" in load(shell, ETCD, "--as", "text", code=64).stderr
    assert "omit --as" in load(shell, export_of(), "--as", "text", code=64).stderr


def test_import_rounds_no_number(shell: Shell) -> None:
    for number in ("12345678901.123456789", "9007199254740993.0", "1e-400", "1e-" + "9" * 30):
        texts = {"bare": number, "nested": f'{{"a": [0.5, {number}]}}'}
        text = json.dumps([consul(key, value.encode()) for key, value in texts.items()])
        errors = load(shell, text, "--as", "json", code=64).stderr
        for key in texts:
            assert f"key {key!r}: the number {number} would be rounded" in errors
        edited = export_with({"nested": ["NUMBER"]}).replace('"NUMBER"', number)
        errors = load(shell, edited, code=64).stderr
        assert f"key 'nested': the number {number} would be rounded" in errors
        assert stored(shell) == {}
        assert "1 key ('nested') as text" in load(shell, text, "--as", "auto").stderr
        assert stored(shell) == texts
        assert counts(shell, text, "--as", "auto") == {"unchanged": 2}
        shell.client.keys.delete_prefix("", all_keys=True)


def test_import_accepts_the_numbers_that_a_float_keeps(shell: Shell) -> None:
    numbers = "0.1, 1.0, 1e3, 1E+3, 19.90, -0.0, 0.30000000000000004, 5e-324, 1e23, 2.5" + "0" * 40
    array = f"[{numbers}]"
    wanted = repr(json.loads(array))
    foreign = json.dumps([consul("k", array.encode())])
    edited = export_with({"k": "ARRAY"}).replace('"ARRAY"', array)
    for text, *options in ((foreign, "--as", "json"), (foreign, "--as", "auto"), (edited,)):
        assert load(shell, text, *options).stderr == ""
        assert repr(shell.client.keys.get("k")) == wanted
        shell.client.keys.delete("k")


@pytest.mark.parametrize(
    ("entry", "problem"),
    [
        ({"key": "..", "value": 1}, "is reserved"),
        ({"key": "k" * (KEY_BYTES + 1), "value": 1}, "1025 bytes"),
        ({"key": "k\ud800", "value": 1}, "UTF-8"),
        ({"key": "k", "value": "\ud800"}, "UTF-8"),
        ({"key": "k"}, "either `value` or `data`"),
        ({"key": "k", "value": None, "data": ""}, "either `value` or `data`"),
        ({"key": "k", "data": "not base64"}, "base64"),
        ({"key": "k", "value": 1, "TTL": 5}, "unknown field `TTL`"),
        ({"key": "k", "value": 1, "ttl": 0}, "ttl"),
        ({"key": "k", "value": float("nan")}, "nan"),
        ({"key": "k", "value": 2**64}, "64 bits"),
        ({"key": "k", "value": "x" * VALUE_BYTES}, "at most 262144"),
        ({"key": "k", "value": [[]] * MAX_CONTAINERS}, "50001 arrays"),
        ({"key": "good", "value": True}, "an earlier entry"),
        ({"key": "good", "value": 1, "ttl": 5}, "an earlier entry"),
    ],
)
def test_invalid_entry_is_named_and_nothing_is_written(
    shell: Shell, entry: dict[str, Any], problem: str
) -> None:
    error = load(shell, export_of({"key": "good", "value": 1}, entry), code=64).stderr
    assert f"entry 2, key '{entry['key'][0]}" in error
    assert problem in error
    assert stored(shell) == {}


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (ETCD.replace('"count":4', '"more":true,"count":9'), "only 4 of etcd's 9 keys"),
        (HEADER + ',"count":9}', "only 0 of etcd's 9 keys"),
        (HEADER + ',"members":[]}', "is not the output of"),
        (ETCD.replace("YS92", "/w=="), r"entry 4, key '\\xff'"),
        ('{"a": 1}', "is not the output of"),
        ('{"format": "raftcoord-keys-2", "keys": []}', "'raftcoord-keys-2'"),
        ('[{"key": "k", "value": "text"}]', "not an entry of `consul kv export`"),
        ("[\n\n}", "line 3"),
        (json.dumps([None] * 30), "30 of 30"),
    ],
)
def test_other_files_are_rejected(shell: Shell, text: str, problem: str) -> None:
    error = load(shell, text, code=64).stderr
    assert problem in error
    assert len(error.splitlines()) <= 11
    assert stored(shell) == {}


def test_equal_duplicates_count_once(shell: Shell) -> None:
    assert counts(shell, json.dumps([consul("a", b"1")] * 2)) == {"created": 1}


@pytest.mark.parametrize(
    ("existing", "wanted"), [(1, True), (1, 1.0), ([0], [False]), (b"a", "YQ=="), (None, "")]
)
def test_other_value_is_a_conflict(shell: Shell, existing: Any, wanted: Any) -> None:
    shell.client.keys.put("z", existing)
    text = export_with({"a": 1, "z": wanted})
    assert "another value for 1 key ('z')" in load(shell, text, code=1).stderr
    assert counts(shell, text, "--overwrite", "--dry-run") == {"created": 1, "replaced": 1}
    assert repr(stored(shell)) == repr({"z": existing})
    assert counts(shell, text, "--skip-existing") == {"created": 1, "skipped": 1}
    assert repr(stored(shell)["z"]) == repr(existing)
    assert counts(shell, text, "--overwrite") == {"unchanged": 1, "replaced": 1}
    assert repr(stored(shell)["z"]) == repr(wanted)


def test_order_of_fields_is_no_conflict(shell: Shell) -> None:
    shell.client.keys.put("k", {"a": 1, "b": 2})
    assert counts(shell, export_with({"k": {"b": 2, "a": 1}})) == {"unchanged": 1}


def test_only_overwrite_changes_the_lifetime_of_an_equal_value(shell: Shell) -> None:
    shell.client.keys.put("a", 1, ttl=3_600)
    shell.client.keys.put("b", 1, ephemeral=True)
    text = export_with({"a": 1, "b": 1})
    assert "another lifetime for 2 keys" in load(shell, text).stderr
    assert counts(shell, text, "--overwrite") == {"replaced": 2}
    assert {(one.session, one.expires_in) for one in shell.client.keys.list("")} == {(None, None)}


def test_wrong_options_are_rejected(shell: Shell) -> None:
    assert "either" in load(shell, "[]", "--overwrite", "--skip-existing", code=64).stderr
    assert "--output is empty" in shell("key", "export", "-o", "", code=64).stderr


@pytest.mark.parametrize(
    ("values", "commits"),
    [
        ({f"k{number}": number for number in range(300)}, 3),
        ({f"k{number}": "x" * (VALUE_BYTES - 2) for number in range(5)}, 5),
        ({f"k{number}": [[]] * (MAX_CONTAINERS // 2) for number in range(2)}, 2),
        ({"k": [[]] * (MAX_CONTAINERS - 1)}, 1),
        ({"é" * 510 + f"{number:04}": 1 for number in range(2)}, 1),
    ],
    ids=["count", "bytes", "containers", "most containers", "long names"],
)
def test_batches_respect_the_limits(shell: Shell, values: dict[str, Any], commits: int) -> None:
    load(shell, export_with(values))
    assert stored(shell) == values
    assert len({entry.version for entry in shell.client.keys.list("")}) == commits


def test_overwrite_respects_the_limit_on_replaced_bytes(shell: Shell) -> None:
    names = [f"k{number}" for number in range(65)]
    for name in names:
        shell.client.keys.put(name, bytes(VALUE_BYTES))
    assert counts(shell, export_with(dict.fromkeys(names, 1)), "--overwrite") == {"replaced": 65}


def test_check_skips_the_keys_between_those_of_the_file(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    values = {f"k{number:04}": number for number in range(3_500)}
    load(shell, export_with(values))
    assert counts(shell, shell("key", "export").stdout) == {"unchanged": 3_500}
    pages: list[None] = []
    each_response = lookups.each_response

    def counting(client: Client, name: str, **query: str | None) -> Any:
        pages.append(None)
        return each_response(client, name, **query)

    monkeypatch.setattr(lookups, "each_response", counting)
    assert counts(shell, export_with({"k0000": 0, "k3499": 3_499})) == {"unchanged": 2}
    assert len(pages) == 2


def test_key_created_after_the_check_is_not_overwritten(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    before_commit(monkeypatch, 1, lambda: shell.client.keys.put("b", "theirs"))
    error = load(shell, export_with({"a": 1, "b": 2}), code=1).stderr
    assert "another value for 1 key ('b')" in error
    assert stored(shell) == {"b": "theirs"}


def test_equal_key_created_after_the_check_is_no_conflict(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    before_commit(monkeypatch, 1, lambda: shell.client.keys.put("b", 2))
    assert counts(shell, export_with({"a": 1, "b": 2})) == {"created": 1, "unchanged": 1}
    assert stored(shell) == {"a": 1, "b": 2}


@pytest.mark.slow
def test_lost_response_does_not_repeat_a_commit(
    shell: Shell, here: InspectedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    before_commit(monkeypatch, 1, here.lose_answers)
    assert counts(shell, export_with({"a": 1})) == {"created": 1}


def test_repeat_completes_an_interrupted_import(
    shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt() -> None:
        raise KeyboardInterrupt

    values = {f"k{number}": number for number in range(200)}
    before_commit(monkeypatch, 2, interrupt)
    assert "at least 128 of 200 keys" in load(shell, export_with(values), code=130).stderr
    assert counts(shell, export_with(values)) == {"created": 72, "unchanged": 128}
    assert stored(shell) == values


def test_repeat_completes_an_import_into_a_full_cluster(shell: Shell) -> None:
    values = {f"k{number}": "x" * (batches.MAX_BYTES // 2) for number in range(16)}
    shell("budget", "set", "--keys", "1MiB")
    error = load(shell, export_with(values), code=1).stderr
    written = len(stored(shell))
    assert 0 < written < 16
    assert f"at least {written} of 16 keys" in error
    assert "before a client changes or deletes" in error
    shell("budget", "set", "--keys", "default")
    assert counts(shell, export_with(values)) == {"created": 16 - written, "unchanged": written}


def test_access_rules_must_cover_all_keys(shell: Shell, here: InspectedCluster) -> None:
    begun = request(shell.client, "POST", "/v1/access:begin", {"identity": "admin"}).value
    with here.client(credential=begun["credential"]) as admin:
        secret = credential_of(admin, "app", "write keys a/", "write keys b/", "read keys c/")
        text = export_with({"a/1": 1, "b/1": 1, "c/1": 1})
        assert "1 key ('c/1')" in load(shell, text, code=77, RAFTCOORD_CREDENTIAL=secret).stderr
        assert admin.keys.list("") == []
        load(shell, export_with({"a/1": 1, "b/1": 1}), RAFTCOORD_CREDENTIAL=secret)
        assert len(admin.keys.list("")) == 2
    done = shell("key", "export", code=77, RAFTCOORD_CREDENTIAL=secret)
    assert done.stdout == ""
    assert "try: raftcoord key export a/ or b/ or c/" in done.stderr


@POSIX_ONLY
def test_terminal_shows_progress(shell: Shell) -> None:
    command = [sys.executable, "-m", "raftcoord", "key", "import", "-", "--nodes", shell.address]
    text = export_with({"a": 1, "b": 2}).encode()
    screen, terminal = os.openpty()
    with open(screen, "rb", buffering=0) as shown, open(terminal, "wb") as errors:
        subprocess.run(command, input=text, stderr=errors, cwd=ROOT, check=True, timeout=60)
        errors.write(b"end\n")
        errors.flush()
        output = b""
        while b"end" not in output:
            output += shown.read(4_096)
    assert b"2/2" in output
