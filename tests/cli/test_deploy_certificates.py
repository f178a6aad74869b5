"""`raftcoord deploy` with a team's own CA, and `deploy renew`."""

import errno
import os
import re
import shutil
import ssl
import subprocess
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path

import pytest

from raftcoord.local.data.layout import free_port
from raftcoord.server import preflight
from raftcoord.server.config.config import load
from raftcoord.server.operations.certificates.loading import Certificates, is_valid_for
from tests.cli.backups.files import write_backup
from tests.cli.helpers import run
from tests.project.runner import ROOT

pytest.importorskip("cryptography")

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa

from raftcoord.cli.security.authority import client_identity

HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
INIT = ("deploy", "init", "orders", *HOSTS)
PEM = serialization.Encoding.PEM
needs_openssl = pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl")


@pytest.fixture(autouse=True)
def workstation(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("secret").write_text("0123456789abcdef")


def write_ca(key=None, *, identifier=None, without=None, parent=None, days=3000):
    """Write ca.pem and ca.key, and return the certificate and the key.

    Args:
        without: the class of an extension to leave out.
        parent: the certificate and key of the CA that signs this one.
    """
    key, now = key or ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name.from_rfc4514_string("CN=intermediate" if parent else "CN=team")
    issuer, signer = (parent[0].subject, parent[1]) if parent else (name, key)
    builder = x509.CertificateBuilder(
        issuer, name, key.public_key(), 1, now - timedelta(9), now + timedelta(days)
    )
    usual = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    for extension, is_critical in (
        (x509.BasicConstraints(ca=True, path_length=None), True),
        (x509.KeyUsage(*[False] * 5, True, True, False, False), True),
        (x509.SubjectKeyIdentifier(identifier) if identifier else usual, False),
    ):
        if type(extension) is not without:
            builder = builder.add_extension(extension, is_critical)
    is_edwards = isinstance(signer, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    certificate = builder.sign(signer, None if is_edwards else hashes.SHA256())
    Path("ca.pem").write_bytes(certificate.public_bytes(PEM))
    write_key(key, serialization.NoEncryption())
    return certificate, key


def write_key(key, encryption):
    form = serialization.PrivateFormat.PKCS8
    Path("ca.key").write_bytes(key.private_bytes(PEM, form, encryption))


def tls(node):
    return load(f"orders/hosts/{node}/etc/node.toml", {}).tls


def contents():
    return {str(file): file.read_bytes() for file in Path("orders").rglob("*") if file.is_file()}


def edit(node, old, new):
    file = Path(f"orders/hosts/{node}/etc/node.toml")
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def connect_as_python_3_13(ca="ca.pem"):
    """Shake hands with n1's certificate. Raises SSLError if the client rejects it."""
    client = ssl.create_default_context(cafile=ca)
    client.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    caller = client.wrap_bio(back, there, server_hostname=HOSTS[0])
    node = Certificates(tls("n1"), "n1").http_context().wrap_bio(there, back, server_side=True)
    for side in (caller, node):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    caller.do_handshake()


def deploy_with_lax_ca(monkeypatch, without=x509.KeyUsage):
    """Create the folder as a version did that accepted such a CA."""
    write_ca(without=without)
    with monkeypatch.context() as patch:
        patch.setattr("raftcoord.cli.deploy.certificates.strict_rejection", lambda _: None)
        run(*INIT, "--keys", ".")


VALID = {
    "RSA": lambda: write_ca(rsa.generate_private_key(65537, 2048)),
    "P-384": lambda: write_ca(ec.generate_private_key(ec.SECP384R1())),
    "Ed25519": lambda: write_ca(ed25519.Ed25519PrivateKey.generate()),
    "Ed448": lambda: write_ca(ed448.Ed448PrivateKey.generate()),
    "other key identifier": lambda: write_ca(identifier=os.urandom(20)),  # as in RFC 7093
}


@pytest.mark.parametrize("kind", VALID)
def test_a_valid_ca_is_accepted(kind):
    VALID[kind]()
    run(*INIT, "--keys", ".")
    connect_as_python_3_13()


@needs_openssl
def test_a_ca_with_a_key_for_only_rsa_pss_is_accepted():
    command = (
        "openssl req -x509 -newkey rsa-pss -pkeyopt rsa_keygen_bits:2048 -nodes -keyout ca.key"
        " -out ca.pem -subj /CN=team -addext keyUsage=critical,keyCertSign"
    )
    subprocess.run(command.split(), check=True, capture_output=True)
    run(*INIT, "--keys", ".")
    connect_as_python_3_13()


def test_an_intermediate_ca_needs_its_root():
    root = write_ca()
    write_ca(parent=root)
    assert "and each CA above it" in run(*INIT, "--keys", ".", code=78)
    Path("ca.pem").write_bytes(root[0].public_bytes(PEM) + Path("ca.pem").read_bytes())
    run(*INIT, "--keys", ".")
    connect_as_python_3_13()


def connect_as(client):
    """Shake hands with n1 as a client. Raises SSLError if n1 rejects its certificate."""
    context = ssl.create_default_context(cafile="orders/ca.pem")
    context.load_cert_chain(f"{client}.pem", f"{client}.key")
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    caller = context.wrap_bio(back, there, server_hostname=HOSTS[0])
    node = Certificates(tls("n1"), "n1").http_context().wrap_bio(there, back, server_side=True)
    for side in (caller, node, caller):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    node.do_handshake()


def warnings_of_n1():
    findings = preflight.check(load("orders/hosts/n1/etc/node.toml", {}), "auto")
    return [text for text in findings.warnings if " CA " in text]


def test_an_intermediate_ca_admits_its_own_clients_but_not_those_of_its_root():
    root = write_ca()
    run("certs", "init", ".", "--client", "admin")
    intermediate, _ = write_ca(parent=root)
    Path("ca.pem").write_bytes(intermediate.public_bytes(PEM) + root[0].public_bytes(PEM))
    run(*INIT, "--keys", ".")
    run("certs", "init", "orders", "--client", "worker-1")
    Path("orders/hosts/n1/etc/clients.pem").write_bytes(intermediate.public_bytes(PEM))
    edit("n1", "[tls]", '[tls]\nclients_ca_file = "clients.pem"')
    connect_as("orders/worker-1")
    with pytest.raises(ssl.SSLCertVerificationError):
        connect_as("admin")
    assert warnings_of_n1() == []
    edit("n1", '"clients.pem"', '"ca.pem"')
    (warning,) = warnings_of_n1()
    assert "every CA below that root" in warning


def test_the_successor_of_a_cluster_renews_its_clients():
    run(*INIT)
    run("certs", "init", "orders", "--client", "worker-1")
    run("deploy", "rename", "orders", "orders-2")
    assert "worker-1.pem" in run("deploy", "renew", "orders-2")


def test_an_unusable_ca_is_refused_with_the_reason():
    write_ca(days=-1)
    assert "it expired on" in run(*INIT, "--keys", ".", code=78)
    _, key = write_ca()
    Path("ca.pem").write_bytes(Path("ca.pem").read_bytes() + Path("ca.key").read_bytes())
    assert "private key only in ca.key" in run(*INIT, "--keys", ".", code=64)
    write_ca(key)
    write_key(key, serialization.BestAvailableEncryption(b"password"))
    assert "openssl pkey" in run(*INIT, "--keys", ".", code=78)
    assert sorted(os.listdir()) == ["ca.key", "ca.pem", "secret"]


@pytest.mark.parametrize("without", [x509.KeyUsage, x509.SubjectKeyIdentifier])
def test_a_ca_that_new_clients_reject_is_refused_only_for_a_new_folder(monkeypatch, without):
    write_ca(without=without)
    assert "Python 3.13 or newer would reject ca.pem" in run(*INIT, "--keys", ".", code=78)
    assert sorted(os.listdir()) == ["ca.key", "ca.pem", "secret"]

    deploy_with_lax_ca(monkeypatch, without)
    with pytest.raises(ssl.SSLCertVerificationError):
        connect_as_python_3_13()
    check = ("serve", "--check", "--auto", "--config", "orders/hosts/n1/etc/node.toml")
    port = free_port(1)
    here = f"--data data --http-host 127.0.0.1 --port {port} --peers-host 127.0.0.1"
    assert "! clients on Python 3.13" in run(*check, *here.split(), f"--peers-port={port + 10_000}")
    write_backup(Path("orders.snap"))
    run("deploy", "add", "orders", "10.0.0.4")
    run("deploy", "renew", "orders")
    run("deploy", "rename", "orders", "renamed")
    run("deploy", "restore", "orders", "restored", "orders.snap")


@needs_openssl
@pytest.mark.parametrize("without", [x509.KeyUsage, x509.SubjectKeyIdentifier])
def test_the_manual_repairs_a_ca_and_keeps_its_certificates_valid(monkeypatch, without):
    deploy_with_lax_ca(monkeypatch, without)
    page = (ROOT / "docs/operate/certificates.md").read_text()
    (commands,) = re.findall(r"## Use your own CA\n.*?```sh\n(.*?)```", page, re.S)
    subprocess.run(["sh", "-euc", commands], check=True)
    connect_as_python_3_13()
    run(*INIT, "--keys", ".", "--folder", "other")


def test_renewal_replaces_only_certificates_and_keys():
    run(*INIT, "--host", "proxy.example", "--host", "10.0.9.9", "--days", "1")
    run("certs", "init", "orders", "--client", "worker-1", "--days", "1")
    edit("n1", '["proxy.example", "10.0.9.9"]', '["New.Example"]')
    edit("n2", '"n2.pem"', '"/etc/raftcoord/n2.pem"\nclients_ca_file = "/etc/ssl/clients.pem"')
    before = contents()
    assert "worker-1.pem" in run("deploy", "renew", "orders")
    after = contents()
    assert after.keys() == before.keys()
    changed = [Path(name) for name in after if after[name] != before[name]]
    assert sorted(file.name for file in changed) == [
        f"{name}.{kind}" for name in ("n1", "n2", "n3", "worker-1") for kind in ("key", "pem")
    ]
    if os.name == "posix":
        assert {file.stat().st_mode & 0o777 for file in changed} == {0o600}
    assert Certificates(tls("n1"), "n1").problems() == []
    names = (*HOSTS, "proxy.example", "10.0.9.9", "new.example", "localhost", "n2")
    assert [name for name in names if not is_valid_for(tls("n1"), name)] == [*HOSTS[1:], "n2"]
    assert client_identity(after[str(Path("orders/worker-1.pem"))]) == "worker-1"


def test_renewal_follows_a_moved_node():
    run(*INIT)
    edit("n1", "10.0.0.1:", "10.0.1.1:")
    Path("orders/hosts/n1/etc/n1.pem").unlink()
    run("deploy", "renew", "orders")
    assert is_valid_for(tls("n1"), "10.0.1.1")
    assert not is_valid_for(tls("n1"), "10.0.0.1")
    assert "\nhost=10.0.1.1\n" in Path("orders/hosts/n1/install.sh").read_text()


def test_no_certificate_gets_the_id_of_another_node():
    run(*INIT)
    edit("n1", "hosts = []", 'hosts = ["n2"]')
    assert "pose as n2" in run("deploy", "renew", "orders", code=64)
    edit("n1", '["n2"]', '["n1", "n4"]')
    run("deploy", "renew", "orders")
    edit("n1", '["n1", "n4"]', "[]")
    assert "pose as n4" in run("deploy", "add", "orders", "10.0.0.4", code=64)


def test_renewal_changes_the_ca_once_all_nodes_trust_it():
    run(*INIT)
    write_ca(days=30)
    both = Path("orders/ca.pem").read_bytes() + Path("ca.pem").read_bytes()
    for folder in ("orders", "orders/hosts/n1/etc", "orders/hosts/n2/etc"):
        Path(folder, "ca.pem").write_bytes(both)
    shutil.copy("ca.key", "orders")
    before = contents()
    assert "reject the new certificate of n3" in run("deploy", "renew", "orders", code=78)
    assert contents() == before
    Path("orders/hosts/n3/etc/ca.pem").write_bytes(both)
    assert "with their CA" in run("deploy", "renew", "orders")
    connect_as_python_3_13()


@pytest.mark.parametrize("done", [0, 1, 5])
def test_the_next_command_completes_an_interrupted_renewal(monkeypatch, done):
    run(*INIT)
    before, replace, calls = contents(), Path.replace, count()

    def interrupted(source, target):
        if next(calls) == done:
            raise OSError(errno.EIO, "Input/output error")
        return replace(source, target)

    monkeypatch.setattr(Path, "replace", interrupted)
    run("deploy", "renew", "orders", code=78)
    run("deploy", "rename", "orders", "orders-2")
    assert contents().keys() == before.keys()
    for node in ("n1", "n2", "n3"):
        files = load(f"orders-2/hosts/{node}/etc/node.toml", {}).tls
        Certificates(files, node)
        assert Path(files.cert).read_bytes() not in before.values()
