"""`raftcoord certs init`: an authority, and a certificate for each node."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftcoord.errors import ConfigInvalid
from raftcoord.server.config.sections import TlsConfig
from raftcoord.server.operations.certificates.loading import Certificates
from tests.cli.helpers import init

x509 = pytest.importorskip("cryptography.x509")


def files(folder: Path, node: str) -> TlsConfig:
    return TlsConfig(*(str(folder / name) for name in (f"{node}.pem", f"{node}.key", "ca.pem")))


def names(folder: Path, node: str) -> list[str]:
    certificate = x509.load_pem_x509_certificate((folder / f"{node}.pem").read_bytes())
    found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    return [str(name.value) for name in found.value]


def test_each_node_gets_a_usable_certificate(tmp_path: Path) -> None:
    folder = tmp_path / "tls"
    made = init(folder, "--node", "n1", "--node", "n2", "--host", "db.example", "--host", "n2")
    assert made.exit_code == 0, made.output
    for node in ("n1", "n2"):
        Certificates(files(folder, node), node)
    # n2 is also a host's name here, and only n2 may go by it.
    assert names(folder, "n1") == ["n1", "localhost", "127.0.0.1", "::1", "db.example"]
    assert names(folder, "n2") == ["n2", "localhost", "127.0.0.1", "::1", "db.example"]
    assert {file.name for file in folder.iterdir() if file.stat().st_mode & 0o077} == {
        *("ca.pem", "n1.pem", "n2.pem")
    }


def test_nothing_is_overwritten_and_the_authority_signs_further_ones(tmp_path: Path) -> None:
    assert init(tmp_path, "--node", "n1").exit_code == 0
    before = {file: file.read_bytes() for file in tmp_path.iterdir()}
    again = init(tmp_path, "--node", "n2", "--node", "n1")
    assert again.exit_code == 78
    assert "n1.pem already exists" in again.output
    assert {file: file.read_bytes() for file in tmp_path.iterdir()} == before
    assert init(tmp_path, "--node", "n2").exit_code == 0
    assert before.items() <= {file: file.read_bytes() for file in tmp_path.iterdir()}.items()
    Certificates(files(tmp_path, "n2"), "n2")


def test_a_renewed_certificate_is_not_valid_for_other_nodes(tmp_path: Path) -> None:
    nodes, hosts = ("--node", "n1", "--node", "n2"), ("--host", "n1", "--host", "n2")
    assert "no other node" not in init(tmp_path, *nodes, *hosts, "--client", "db").output
    for file in ("n1.pem", "n1.key"):
        (tmp_path / file).unlink()
    renewed = init(tmp_path, "--node", "n1", *hosts, "--host", "db")
    assert "no other node may have the id db:" in renewed.output
    assert names(tmp_path, "n1") == ["n1", "localhost", "127.0.0.1", "::1", "db"]
    with pytest.raises(ConfigInvalid):
        Certificates(files(tmp_path, "n1"), "n2")


def test_a_node_id_covered_by_another_certificate_is_rejected(tmp_path: Path) -> None:
    made = init(tmp_path, "--node", "n1", "--host", "n1", "--host", "n2", "--host", "10.0.0.1")
    assert "no other node may have the id n2:" in made.output
    refused = init(tmp_path, "--node", "n2")
    assert refused.exit_code == 78
    assert "n1.pem is valid for n2 too" in refused.output
    assert not (tmp_path / "n2.key").exists()


def test_a_client_certificate_is_not_valid_for_a_node(tmp_path: Path) -> None:
    assert init(tmp_path, "--client", "worker-1").exit_code == 0
    assert names(tmp_path, "worker-1") == ["raftcoord:worker-1"]
    with pytest.raises(ConfigInvalid):
        Certificates(files(tmp_path, "worker-1"), "worker-1")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ([], "name at least one node or client"),
        (["--client", "ca"], "'ca' is taken"),
        (["--node", "n1", "--client", "n1"], "'n1' is taken"),
        (["--node", "localhost"], "'localhost' is taken"),
        (["--node", "n 1"], "'n 1' is not a valid name"),
        (["--node", "n1", "--host", "*.example"], "is not a valid host"),
    ],
)
def test_invalid_names_are_rejected(tmp_path: Path, arguments: list[str], message: str) -> None:
    refused = init(tmp_path / "tls", *arguments)
    assert refused.exit_code == 78
    assert message in refused.output
    assert not (tmp_path / "tls").exists()


@pytest.mark.parametrize("name", ["n1.pem", "ca.key"])
def test_a_dangling_link_leaves_no_half_of_a_pair(tmp_path: Path, name: str) -> None:
    (tmp_path / name).symlink_to("absent")
    assert init(tmp_path, "--node", "n1").exit_code == 78
    assert [file.name for file in tmp_path.iterdir()] == [name]
