"""Configuration sources, precedence and error messages."""

import asyncio
from dataclasses import replace
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest

from raftcoord.client.transport.addresses import CA, CERT, CREDENTIAL, KEY, NODES
from raftcoord.consensus.environment import RealEnvironment
from raftcoord.errors import ConfigInvalid
from raftcoord.server.config.config import Config, development, load
from raftcoord.server.config.keys import Key
from raftcoord.server.config.sections import KEYS, AuditConfig, HttpConfig, LimitsConfig, TlsConfig
from raftcoord.server.connections.listener import bind
from raftcoord.server.process import Process
from tests.server.harness import until
from tests.server.process.helpers import GOOD


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "secret").write_bytes(b"0123456789abcdef\n")
    return tmp_path


def loaded(
    folder: Path,
    text: str = GOOD,
    environment: dict[str, str] | None = None,
    flags: dict[str, Any] | None = None,
) -> Config:
    path = folder / "n1.toml"
    path.write_text(text)
    return load(str(path), environment or {}, flags)


def test_a_file_alone_is_a_complete_configuration(folder: Path) -> None:
    config = loaded(folder)
    assert (config.id, config.cluster) == ("n1", "local")
    assert config.data == str(folder / "n1")
    assert (config.http.host, config.http.port, config.http.simple) == ("127.0.0.1", 8080, True)
    assert config.peers.secret == b"0123456789abcdef"
    assert config.members["n2"] == ("127.0.0.1:18081", "127.0.0.1:8081")
    assert config.raft.election_timeout == 0.5


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_encoding_of_a_secret_stays_part_of_it_with_a_warning(
    folder: Path, encoding: str, capsys: pytest.CaptureFixture[str]
) -> None:
    content = "0123456789abcdef".encode(encoding)
    (folder / "secret").write_bytes(content)
    assert loaded(folder).peers.secret == content
    assert ("byte order mark" in capsys.readouterr().err) == (encoding != "utf-8")


def test_flags_win_over_the_environment_and_that_over_the_file(folder: Path) -> None:
    environment = {
        "RAFTCOORD_HTTP_PORT": "8181",
        "RAFTCOORD_RAFT_HEARTBEAT": "0.1",
        "RAFTCOORD_HTTP_HOSTS": "a.example, b.example",
        "RAFTCOORD_HTTP_SIMPLE_PROTOCOL": "false",
        "UNRELATED": "x",
        "RAFTCOORD_FAILED_CHECKS": "",
    }
    config = loaded(folder, environment=environment)
    assert (config.http.port, config.raft.heartbeat) == (8181, 0.1)
    assert (config.http.hosts, config.http.simple) == (("a.example", "b.example"), False)
    config = loaded(folder, environment=environment, flags={"http.port": "8282"})
    assert (config.http.port, config.raft.heartbeat) == (8282, 0.1)


def of_service(name: str, port: str = "8080") -> dict[str, str]:
    """Return the variables that the kubelet sets in every container for a Service."""
    word, url = name.upper().replace("-", "_"), f"tcp://10.96.0.7:{port}"
    return {
        f"{word}_SERVICE_HOST": "10.96.0.7",
        f"{word}_SERVICE_PORT": port,
        f"{word}_SERVICE_PORT_HTTP": port,
        f"{word}_PORT": url,
        f"{word}_PORT_{port}_TCP": url,
        f"{word}_PORT_{port}_TCP_PROTO": "tcp",
        f"{word}_PORT_{port}_TCP_PORT": port,
        f"{word}_PORT_{port}_TCP_ADDR": "10.96.0.7",
    }


def test_variables_of_kubernetes_services_are_ignored(folder: Path) -> None:
    environment = of_service("raftcoord")
    for section in {key.section for key in KEYS.values()}:
        environment |= of_service(f"raftcoord-{section}")
        for key in KEYS.values():
            environment |= of_service(f"raftcoord-{section}-{key.name}")
    assert "RAFTCOORD_HTTP_PORT" in environment
    assert loaded(folder, environment=environment) == loaded(folder)
    # The variables of clients and the command line do not collide either.
    assert environment.keys().isdisjoint((NODES, CA, CERT, KEY, CREDENTIAL))
    assert not {"RAFTCOORD_INIT", "RAFTCOORD_CONFIG"} & environment.keys()


@pytest.mark.parametrize(
    ("variable", "text", "key", "value"),
    [
        ("RAFTCOORD_HTTP_PORT", " 8181 ", "http.port", 8181),
        ("RAFTCOORD_HTTP_PORT", '"8181"', "http.port", 8181),
        ("RAFTCOORD_HTTP_PORT", "", "http.port", 8080),
        ("raftcoord_http_port", "8181", "http.port", 8181),
        ("RAFTCOORD_HTTP_HOST", "[::1]", "http.host", "::1"),
        (
            "RAFTCOORD_HTTP_HOSTS",
            "[::1], a.example b.example",
            "http.hosts",
            ("::1", "a.example", "b.example"),
        ),
        ("RAFTCOORD_HTTP_HOSTS", "", "http.hosts", ()),
        ("RAFTCOORD_HTTP_SIMPLE_PROTOCOL", "Off", "http.simple", False),
        ("RAFTCOORD_RAFT_SEGMENT_BYTES", "4M", "raft.segment_bytes", 4 << 20),
        ("RAFTCOORD_RAFT_SEGMENT_BYTES", "1.1Mi", "raft.segment_bytes", 1_153_433),
        ("RAFTCOORD_RAFT_ELECTION_TIMEOUT", "700ms", "raft.election_timeout", 0.7),
        ("RAFTCOORD_RAFT_ELECTION_TIMEOUT", "1.5 s", "raft.election_timeout", 1.5),
        ("RAFTCOORD_RAFT_ELECTION_TIMEOUT", "1m", "raft.election_timeout", 60),
        ("RAFTCOORD_RAFT_ELECTION_TIMEOUT", "1s500ms", "raft.election_timeout", 1.5),
        ("RAFTCOORD_RAFT_SEGMENT_BYTES", "4MiB", "raft.segment_bytes", 4 << 20),
        ("RAFTCOORD_RAFT_SEGMENT_BYTES", "4 MB", "raft.segment_bytes", 4_000_000),
        ("RAFTCOORD_LOG_LEVEL", "WARNING", "log.level", "warning"),
    ],
)
def test_common_spellings_of_values_are_accepted(
    folder: Path, variable: str, text: str, key: str, value: Any
) -> None:
    assert attrgetter(key)(loaded(folder, environment={variable: text})) == value


def test_the_variable_in_upper_case_wins(folder: Path) -> None:
    both = [("raftcoord_http_port", "8181"), ("RAFTCOORD_HTTP_PORT", "8282")]
    for pairs in (both, both[::-1]):
        assert loaded(folder, environment=dict(pairs)).http.port == 8282


def test_strings_of_the_file_are_read_like_variables(folder: Path) -> None:
    text = GOOD.replace(
        "port = 8080",
        'port = "8181"\nhosts = ["[fd00::5]"]\nsimple_protocol = "false"\nhost = "[::1]"\n'
        '[raft]\nelection_timeout = "700ms"\n[limits]\nwatches = "7"',
    )
    config = loaded(folder, text)
    assert config.http == HttpConfig("::1", 8181, ("fd00::5",), simple=False)
    assert (config.raft.election_timeout, config.limits.watches) == (0.7, 7)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_a_file_is_read_as_editors_save_it(folder: Path, encoding: str, end: str) -> None:
    expected = loaded(folder)
    (folder / "n1.toml").write_bytes(GOOD.replace("\n", end).encode(encoding))
    assert load(str(folder / "n1.toml"), {}) == expected


@pytest.mark.parametrize(
    ("wrong", "named"),
    [
        ("port\u00a0= 8080", "NO-BREAK SPACE"),
        ("host = \u201c127.0.0.1\u201d", "LEFT DOUBLE QUOTATION MARK"),
        ("port = \u200b8080", "ZERO WIDTH SPACE"),
    ],
)
def test_a_character_that_looks_like_another_is_named(folder: Path, wrong: str, named: str) -> None:
    with pytest.raises(ConfigInvalid, match=rf"not TOML: .*line 6.* contains a {named}$"):
        loaded(folder, GOOD.replace("port = 8080", wrong))


def test_paths_from_the_environment_are_not_relative_to_the_file(folder: Path) -> None:
    config = loaded(folder, environment={"RAFTCOORD_NODE_DATA": "here"})
    assert config.data == "here"


@pytest.mark.parametrize(
    ("old", "new", "key", "message"),
    [
        ("port = 8080", "port = 0", "http.port", "1 to 65535"),
        ("port = 8080", "port = 65536", "http.port", "1 to 65535"),
        ("port = 8080", 'port = "web"', "http.port", "whole number"),
        ("port = 8080", "port = true", "http.port", "whole number"),
        ("port = 8080", "port = 8080.0", "http.port", "whole number"),
        ("port = 8080", "prot = 8080", "http.prot", "unknown"),
        ("[http]", "[htp]", "htp", "unknown"),
        ("[node]", "raft = 1\n[node]", "raft", "table"),
        ('id = "n1"', "", "node.id", "missing"),
        ('id = "n1"', 'id = "n3"', "node.id", "n1, n2"),
        ('id = "n1"', 'id = "n 1"', "node.id", "letters"),
        ('id = "n1"', "id = 1", "node.id", "text"),
        ('data = "n1"', 'data = ""', "node.data", "empty"),
        ('data = "n1"', "", "node.data", "RAFTCOORD_NODE_DATA"),
        ('name = "local"', "", "cluster.name", "missing"),
        ('secret_file = "secret"', 'secret_file = "nowhere"', "peers.secret_file", "read"),
        ('secret_file = "secret"', 'secret_file = "short"', "peers.secret_file", "at least 16"),
        ('secret_file = "secret"', "", "peers.secret_file", "missing"),
        ('peer = "127.0.0.1:18081"', "", "cluster.members.n2.peer", "missing"),
        ('peer = "127.0.0.1:18081"', "peer = 18081", "cluster.members.n2.peer", "host:port"),
        ('peer = "127.0.0.1:18081"', 'peer = "n2"', "cluster.members.n2.peer", "host:port"),
        ('peer = "127.0.0.1:18081"', 'peer = "n2:0"', "cluster.members.n2.peer", "65535"),
        ('peer = "127.0.0.1:18081"', 'peer = "n2:99999"', "cluster.members.n2.peer", "65535"),
        ('peer = "127.0.0.1:18081"', 'peer = "127.0.0.1:18080"', "cluster.members.n2", "n1"),
        ("[cluster.members.n2]", "[cluster.members.n2]\nweight = 1", "n2.weight", "unknown"),
        ("[cluster.members.n2]", '[cluster.members."n 2"]', "cluster.members.n 2", "letters"),
        ("[http]", '[http]\nhost = "0.0.0.0"', "http.host", "allow_plaintext"),
        ("[http]", '[tls]\ncert_file = "c"\nca_file = "a"\n[http]', "tls.key_file", "or none"),
        ("[http]", '[http]\nhost = "no host"', "http.host", "host name"),
        ("[peers]", '[peers]\nhost = "10.0.0.1"', "peers.host", "allow_plaintext"),
        ("[http]", "[http]\nsimple_protocol = 1", "http.simple_protocol", "true or false"),
        ("[http]", '[http]\nhosts = "a/b"', "http.hosts", "list"),
        ("[http]", '[http]\nhosts = ["a b"]', "http.hosts", "list"),
        ("[http]", "[raft]\nheartbeat = nan\n[http]", "raft.heartbeat", "0.005"),
        ("[http]", "[raft]\nheartbeat = 0.4\n[http]", "raft.heartbeat", "third"),
        ("[http]", "[raft]\nelection_timeout = 0\n[http]", "raft.election_timeout", "0.05"),
        ("[http]", "[raft]\nsegment_bytes = 1\n[http]", "raft.segment_bytes", "65536"),
        ("[http]", "[http", "config", "TOML"),
        (
            "[http]",
            '[callbacks]\nallow = ["http://r/"]\n[http]',
            "callbacks.secret_file",
            "missing",
        ),
        ("[http]", '[callbacks]\nallow = ["r"]\n[http]', "callbacks.allow", "https"),
        ("[http]", '[callbacks]\nallow = "r"\n[http]', "callbacks.allow", "list"),
        ("[http]", '[callbacks]\nprivate = ["10.0.0.1/8"]\n[http]', "callbacks.private", "network"),
    ],
)
def test_an_invalid_file_gives_a_one_line_error(
    folder: Path, old: str, new: str, key: str, message: str
) -> None:
    (folder / "short").write_text("short")
    assert old in GOOD
    with pytest.raises(ConfigInvalid) as raised:
        loaded(folder, GOOD.replace(old, new))
    error = raised.value
    assert error.exit_code == 78
    assert "\n" not in error.detail.strip() or key == "config"
    assert error.fields["field"].endswith(key)
    assert message in error.detail
    assert (
        "n1.toml" in error.detail
        or "secret" in error.detail
        or "short" in error.detail
        or ("nowhere" in error.detail)
    )


@pytest.mark.parametrize(
    ("variable", "text"),
    [
        ("RAFTCOORD_HTTP_PORT", "http"),
        ("RAFTCOORD_HTTP_PORT", "-1"),
        ("RAFTCOORD_HTTP_PROT", "8080"),
        ("RAFTCOORD_RAFT_HEARTBEAT", "fast"),
        ("RAFTCOORD_RAFT_HEARTBEAT", "nan"),
        ("RAFTCOORD_RAFT_HEARTBEAT", "1e999999999"),
        ("RAFTCOORD_RAFT_SEGMENT_BYTES", "1e5000"),
        ("RAFTCOORD_HTTP_SIMPLE_PROTOCOL", "perhaps"),
    ],
)
def test_the_environment_is_checked_as_well(folder: Path, variable: str, text: str) -> None:
    with pytest.raises(ConfigInvalid) as raised:
        loaded(folder, environment={variable: text})
    assert variable in raised.value.detail


def test_flags_are_checked_as_well(folder: Path) -> None:
    with pytest.raises(ConfigInvalid) as raised:
        loaded(folder, flags={"http.port": "many"})
    assert "flag --http-port" in raised.value.detail


def test_a_file_that_is_not_there(tmp_path: Path) -> None:
    with pytest.raises(ConfigInvalid) as raised:
        load(str(tmp_path / "none.toml"), {})
    assert "none.toml" in raised.value.detail


def test_without_a_file_the_members_are_missing() -> None:
    with pytest.raises(ConfigInvalid) as raised:
        load(None, {"RAFTCOORD_NODE_ID": "n1"})
    assert raised.value.fields["field"] == "cluster.members"


def test_with_certificates_it_may_listen_anywhere(folder: Path) -> None:
    files = "".join(f'{kind}_file = "{kind}.pem"\n' for kind in ("cert", "key", "ca"))
    text = GOOD.replace("[http]", f'[tls]\n{files}[http]\nhost = "0.0.0.0"')
    config = loaded(folder, text)
    assert config.http.host == "0.0.0.0"
    assert config.tls == TlsConfig(*(str(folder / f"{kind}.pem") for kind in ("cert", "key", "ca")))


def test_plaintext_beyond_this_machine_has_to_be_allowed(folder: Path) -> None:
    text = GOOD.replace("[http]", '[http]\nhost = "0.0.0.0"')
    assert loaded(folder, text, flags={"node.allow_plaintext": True}).http.host == "0.0.0.0"


def test_dev_mode_needs_no_configuration() -> None:
    config = development(".dev", 8080, b"x" * 32)
    assert list(config.members) == [config.id]
    assert (config.http.port, config.peers.port) == (8080, 0)


def test_every_key_has_help_and_a_valid_default() -> None:
    for key in KEYS.values():
        assert key.help
        assert key.allowed
        assert key.default is None or key.problem(key.default) is None


RANGES = [key for key in KEYS.values() if key.kind in ("seconds", "bytes", "count")]


@pytest.mark.parametrize("key", RANGES, ids=str)
def test_the_bounds_of_a_range_are_allowed_and_nothing_beyond(folder: Path, key: Key) -> None:
    step = 0.001 if key.kind == "seconds" else 1
    # The heartbeat is also limited by the election timeout.
    flags = {"raft.election_timeout": 60} if key.name == "heartbeat" else {}
    for bound, beyond in ((key.low, key.low - step), (key.high, key.high + step)):
        number = float if key.kind == "seconds" else int
        loaded(folder, flags={**flags, str(key): number(bound)})
        with pytest.raises(ConfigInvalid) as raised:
            loaded(folder, flags={**flags, str(key): number(beyond)})
        assert raised.value.fields["field"] == str(key)
        assert str(number(beyond)) in raised.value.detail


@pytest.mark.parametrize("bound", ["low", "high"])
def test_a_node_starts_with_the_bounds_of_all_ranges(folder: Path, bound: str) -> None:
    """Leaves out the largest journal files, which take seconds to allocate."""
    number = {"seconds": float, "bytes": int, "count": int}
    flags = {str(key): number[key.kind](getattr(key, bound)) for key in RANGES}
    flags["raft.segment_bytes"] = 64 << 10
    start(loaded(folder, flags=flags))


def start(config: Config) -> None:
    """Start a new node and stop it once it is the leader."""

    async def life() -> None:
        alone = {config.id: config.members[config.id]}
        listening = replace(config.http, port=0), replace(config.peers, port=0)
        chosen = replace(config, members=alone, http=listening[0], peers=listening[1])
        node = Process(chosen, "init", RealEnvironment())
        await node.start(bind("127.0.0.1", 0))
        try:
            await until(lambda: node.node.status().ready)
        finally:
            await node.stop()

    asyncio.run(life())


@pytest.mark.parametrize("timeout", [0.05, 0.3, 0.5, 59])
def test_a_heartbeat_takes_a_third_of_the_election_timeout_at_most(
    folder: Path, timeout: float
) -> None:
    flags = {"raft.election_timeout": timeout}
    assert loaded(folder, flags=flags).raft.heartbeat == min(0.05, timeout / 5)
    config = loaded(folder, flags={**flags, "raft.heartbeat": timeout / 3})
    start(config)
    with pytest.raises(ConfigInvalid) as raised:
        loaded(folder, flags={**flags, "raft.heartbeat": timeout / 3 + 0.001})
    assert f"a third of raft.election_timeout ({timeout:g} s)" in raised.value.detail


def test_callbacks_are_switched_on_by_a_list_and_a_secret(folder: Path) -> None:
    assert not loaded(folder).callbacks.allow
    section = """
[callbacks]
allow = ["https://r.example/a", "http://10.0.0.1/"]
private = ["10.0.0.0/8"]
secret_file = "secret"
"""
    config = loaded(folder, GOOD + section).callbacks
    assert config.allow == ("https://r.example/a", "http://10.0.0.1/")
    assert (config.private, config.secret) == (("10.0.0.0/8",), b"0123456789abcdef")


def test_limits_have_defaults_and_can_be_set(folder: Path) -> None:
    assert loaded(folder).limits == LimitsConfig()
    text = "[limits]\nrequests_per_second = 50\ntarget_latency = 0.1\n"
    limits = loaded(folder, GOOD + text, {"RAFTCOORD_LIMITS_WATCHES": "9"}).limits
    assert limits == LimitsConfig(requests_per_second=50, target_latency=0.1, watches=9)


@pytest.mark.parametrize(
    ("unknown", "known"),
    [
        ("patience", "target_latency"),
        ("commands", "max_pending_commands"),
        ("waiting", "max_lock_waiters"),
    ],
)
def test_an_unknown_limit_is_rejected_with_the_known_ones(
    folder: Path, unknown: str, known: str
) -> None:
    with pytest.raises(ConfigInvalid, match=rf"^limits.{unknown} .* is unknown; .*{known}"):
        loaded(folder, f"{GOOD}[limits]\n{unknown} = 100\n")
    variable = f"RAFTCOORD_LIMITS_{unknown.upper()}"
    for spelling in (variable, variable.lower()):
        with pytest.raises(ConfigInvalid, match=rf"^{spelling} .* is unknown; .*{known.upper()}"):
            loaded(folder, GOOD, {spelling: "100"})


def test_audit_log_and_client_cas_are_configurable(folder: Path) -> None:
    added = """[audit]
file = "audit.log"
[tls]
cert_file = "n1.pem"
key_file = "n1.key"
ca_file = "ca.pem"
clients_ca_file = "clients.pem"
[http]"""
    config = loaded(folder, GOOD.replace("[http]", added), {"RAFTCOORD_AUDIT_READS": "true"})
    assert config.audit == AuditConfig(str(folder / "audit.log"), reads=True)
    assert config.tls is not None
    assert config.tls.clients == str(folder / "clients.pem")


def test_client_cas_require_a_node_certificate(folder: Path) -> None:
    added = '[tls]\nclients_ca_file = "c"\n[http]'
    with pytest.raises(ConfigInvalid, match=r"tls.cert_file .* is missing"):
        loaded(folder, GOOD.replace("[http]", added))


def test_a_domain_replaces_the_member_table(folder: Path) -> None:
    text = GOOD.partition("[cluster.members")[0] + 'domain = "raft.example"\n'
    config = loaded(folder, text, {"RAFTCOORD_CLUSTER_INITIAL": "n2,n3"})
    assert (sorted(config.members), config.is_initial) == (["n1", "n2", "n3"], False)
    assert config.members["n2"] == ("n2.raft.example:18080", "n2.raft.example:8080")
    assert loaded(folder, text + 'initial = ["n1", "n2"]').is_initial
    for line, problem in {
        "": "missing",
        "initial = []": "empty",
        'initial = ["::1"]': "name",
    }.items():
        with pytest.raises(ConfigInvalid, match=f"cluster.initial .*{problem};"):
            loaded(folder, text + line)
    with pytest.raises(ConfigInvalid, match=r"conflicts with cluster\.members"):
        loaded(folder, flags={"cluster.domain": "raft.example"})


def test_only_a_given_watch_limit_applies_to_keys(folder: Path) -> None:
    assert not loaded(folder).has_watch_limit
    assert loaded(folder, GOOD + "[limits]\nwatches = 1024\n").has_watch_limit
