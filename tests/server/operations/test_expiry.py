"""Reports of the certificates that expire in a node's chain and CA files."""

from dataclasses import replace
from math import inf
from pathlib import Path

import pytest
from cryptography import x509

from raftcoord.server.config.config import Config
from raftcoord.server.config.sections import CallbacksConfig
from raftcoord.server.operations.certificates.expiry import expiries_in
from raftcoord.server.operations.certificates.loading import (
    CertificateHealth,
    Certificates,
    NotValidNow,
)
from tests.certificates import CertificateFolder
from tests.server.harness import in_loop, served
from tests.server.operations.health_helpers import configure, metric
from tests.server.operations.helpers import append, authority

NODE = Config("n1", "data", "test", {})


@pytest.mark.parametrize(("days", "verb"), [(2, "expires"), (-2, "expired")])
@pytest.mark.parametrize("file", ["cert", "ca", "clients_ca"])
@in_loop
async def test_every_certificate_is_checked(
    tmp_path: Path, file: str, days: int, verb: str
) -> None:
    office, clients = CertificateFolder(tmp_path), tmp_path / "clients.pem"
    clients.write_bytes(office.ca.read_bytes())
    files = replace(office.files("n1", end=8), clients=str(clients))
    assert Certificates(files, "n1").problems() == []
    append({"cert": files.cert, "ca": files.ca}.get(file, clients), authority(days).files()[0])
    health = CertificateHealth(NODE, Certificates(files, "n1"))
    (problem,) = health.problems()
    assert problem.text.startswith('certificate 2 ("raftcoord development ')
    assert f" in tls.{file}_file of n1 {verb} at " in problem.text
    async with served() as server:
        configure(server, expiries=health.expiries)
        left = await metric(server, "certificate_expiry_seconds", file=f"tls.{file}_file")
        assert round(left / 86_400) == days
        assert await metric(server, "certificate_expiry_seconds", file="SSL_CERT_FILE") == inf


def test_the_ca_file_of_callbacks_is_checked_if_they_use_tls(tmp_path: Path, monkeypatch) -> None:
    append(tmp_path / "ca.pem", authority(2).files()[0])
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    plain, secure = (
        CertificateHealth(replace(NODE, callbacks=CallbacksConfig((url,))), None).problems()
        for url in ("http://hooks.example/", "https://hooks.example/")
    )
    assert (plain, " in SSL_CERT_FILE of n1 expires at " in secure[0].text) == ([], True)


def test_a_failed_start_names_the_expired_ca(tmp_path: Path) -> None:
    office, expired = CertificateFolder(tmp_path), authority(-1)
    office.ca.write_bytes(expired.files()[0])
    with pytest.raises(NotValidNow, match=r"^certificate 1 .* in tls\.ca_file has expired"):
        Certificates(office.files("n1", by=expired), "n1")


def test_dates_match_those_of_cryptography_and_damage_is_skipped(tmp_path: Path) -> None:
    pems = [authority(days).files()[0] for days in (1, 40 * 365)]  # both encodings of a time
    damaged = b"-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
    append(tmp_path / "ca.pem", b"# comment\n" + damaged + b"".join(pems).replace(b"\n", b"\r\n"))
    found = expiries_in("tls.ca_file", str(tmp_path / "ca.pem"))
    ends = [x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp() for pem in pems]
    assert [(expiry.position, expiry.at) for expiry in found] == list(enumerate(ends, 2))
