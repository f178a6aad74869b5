"""`raftcoord serve --check` predicts how a start ends, and changes nothing."""

import socket
from pathlib import Path

import pytest

from raftcoord.local.data.layout import free_port
from raftcoord.server import preflight
from tests.certificates import CertificateFolder
from tests.cli.helpers import CONFIG, run
from tests.cluster.own_nodes import NodeProcess

TLS = ("--tls-cert-file", "n1.pem", "--tls-key-file", "n1.key", "--tls-ca-file", "ca.pem")


@pytest.fixture(autouse=True)
def port(tmp_path, monkeypatch):
    """Write n1.toml, whose only member is n1, and return its HTTP port."""
    monkeypatch.chdir(tmp_path)
    port = free_port(1)
    text = CONFIG.format(ports=[port, port + 10_000, 1, 2, 3, 4])
    Path("n1.toml").write_text(text.partition("n2 =")[0])
    Path("secret").write_text("0123456789abcdef")
    return port


def check(*words, code=0):
    return run("serve", "--check", "--config", "n1.toml", *words, code=code)


def files():
    return {file: file.stat().st_mtime_ns for file in Path().rglob("*")}


def test_a_new_node_is_checked_without_creating_anything():
    before = files()
    assert "n1 of orders can start" in check("--init", "--audit-file", "audit.log")
    assert "holds no data" in check(code=66)
    assert "--auto needs at least two" in check("--auto", code=78)
    assert "http.port" in check("--port", "many", code=78)
    assert files() == before


def test_all_faults_are_reported_together(tmp_path, port):
    CertificateFolder(tmp_path).wrong("foreign")
    with socket.create_server(("127.0.0.1", port + 10_000)):
        lines = check(*TLS, "--audit-file", "missing/audit.log", code=75).splitlines()
    causes = ("peers.port", "was not signed", "audit.file", "holds no data")
    assert [cause in line for cause, line in zip(causes, lines, strict=True)] == [True] * 4


def test_a_certificate_needs_the_id_and_should_have_the_host_names(tmp_path):
    certificates = CertificateFolder(tmp_path)
    certificates.files("n2", end=8)
    other = ("--tls-cert-file", "n2.pem", "--tls-key-file", "n2.key")
    assert "it needs the DNS name n1" in check("--init", *TLS, *other, code=78)
    certificates.files("n1", end=8)
    assert "!" not in check("--init", *TLS)
    assert "! clients that connect to a.example" in check(
        "--init", *TLS, "--http-hosts", "a.example"
    )
    certificates.files("n1", end=1)
    assert "expires" in check("--init", *TLS)
    certificates.wrong("early")
    assert "! n1 would wait" in check("--init", *TLS)
    certificates.wrong("expired")
    assert "has expired" in check("--init", *TLS, code=75)


def test_another_hosts_configuration_gets_a_warning():
    Path("n1.toml").write_text(Path("n1.toml").read_text().replace("127.0.0.1", "192.0.2.1"))
    assert "is not this host's" in check("--init")
    assert "cannot listen" in check(
        "--init", "--http-host", "192.0.2.1", "--allow-plaintext", code=75
    )


def test_an_ipv6_address_gets_a_warning_if_the_node_listens_on_ipv4():
    Path("n1.toml").write_text(Path("n1.toml").read_text().replace("127.0.0.1:", "[::1]:"))
    options = ("--init", "--allow-plaintext", "--peers-host")
    assert "listens only on IPv4" in check(*options, "0.0.0.0")


@pytest.mark.slow
def test_the_check_works_beside_the_running_node(tmp_path, port):
    node = NodeProcess(tmp_path, "--config", "n1.toml", "--init")
    try:
        node.ready(port)
        assert check().startswith("n1 of orders can start")
        assert "not to n1 of renamed" in check("--cluster-name", "renamed", code=78)
        assert "in use, but not by a node with" in check("--data", "other", "--init", code=75)
        node.ready(port)
    finally:
        node.stop()
    before = files()
    check()
    assert files() == before


def test_a_path_that_the_installed_unit_makes_read_only_gets_a_warning(tmp_path, monkeypatch):
    monkeypatch.setattr(preflight, "UNIT", tmp_path / "raftcoord.service")
    monkeypatch.setattr(preflight, "UNIT_FOLDERS", [str(tmp_path / "own")])
    (tmp_path / "own").mkdir()
    options = ("--init", "--data", "own", "--audit-file")
    assert "!" not in check(*options, "audit.log")
    preflight.UNIT.touch()
    assert "! audit.file" in check(*options, "audit.log")
    assert "!" not in check(*options, "own/audit.log")
    assert "! node.data" in check("--init")
