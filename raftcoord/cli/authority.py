"""Minimal certificate authority for development. Requires the `cryptography` package."""

from __future__ import annotations

import ipaddress
import secrets
from collections.abc import Iterable, Sequence
from datetime import datetime
from urllib.parse import quote

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftcoord.server.handling.client_certificates import SCHEME


def dns_names(certificate: bytes) -> list[str]:
    """Return the DNS names of a PEM certificate, or an empty list for other data."""
    try:
        extensions = x509.load_pem_x509_certificate(certificate).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound):
        return []
    return names.get_values_for_type(x509.DNSName)


class Authority:
    """Certificate authority (CA), given by its own certificate and private key."""

    def __init__(self, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> None:
        self.certificate = certificate
        self._key = key

    @classmethod
    def make(cls, begin: datetime, end: datetime) -> Authority:
        """Create a self-signed CA that is valid from `begin` to `end`."""
        key = ec.generate_private_key(ec.SECP256R1())
        # Two CAs with the same name could be told apart only by checking a signature.
        name = _name(f"raftcoord development {secrets.token_hex(4)}")
        usage = dict.fromkeys(_USAGES, False) | {"key_cert_sign": True, "crl_sign": True}
        builder = (
            _builder(name, name, key.public_key(), begin, end)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(x509.KeyUsage(**usage), critical=True)
        )
        return cls(builder.sign(key, hashes.SHA256()), key)

    @classmethod
    def read(cls, certificate: bytes, key: bytes) -> Authority:
        """Load a CA from PEM data. Raises ValueError if the data is invalid."""
        found = serialization.load_pem_private_key(key, password=None)
        if not isinstance(found, ec.EllipticCurvePrivateKey):
            raise ValueError("the key is not an elliptic-curve key")
        return cls(x509.load_pem_x509_certificate(certificate), found)

    def issue(
        self, node: str, hosts: Iterable[str], begin: datetime, end: datetime
    ) -> tuple[bytes, bytes]:
        """Return a PEM certificate and key for a node.

        Args:
            node: the node's id.
            hosts: host names and IP addresses at which the node is reachable.
        """
        names = [x509.DNSName(node), *map(_general_name, hosts)]
        return self._issue(node, names, _BOTH_SIDES, begin, end)

    def issue_client(self, identity: str, begin: datetime, end: datetime) -> tuple[bytes, bytes]:
        """Return a PEM certificate and key that authenticate a client as `identity`."""
        names = [x509.UniformResourceIdentifier(f"{SCHEME}{quote(identity, safe='')}")]
        return self._issue(identity, names, _BOTH_SIDES[1:], begin, end)

    def _issue(
        self,
        name: str,
        names: Sequence[x509.GeneralName],
        sides: list[x509.ObjectIdentifier],
        begin: datetime,
        end: datetime,
    ) -> tuple[bytes, bytes]:
        key = ec.generate_private_key(ec.SECP256R1())
        usage = dict.fromkeys(_USAGES, False) | {"digital_signature": True}
        signer = self._key.public_key()
        certificate = (
            _builder(_name(name), self.certificate.subject, key.public_key(), begin, end)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.KeyUsage(**usage), critical=True)
            .add_extension(x509.ExtendedKeyUsage(sides), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(signer), critical=False
            )
            .sign(self._key, hashes.SHA256())
        )
        return certificate.public_bytes(serialization.Encoding.PEM), _pem(key)

    def files(self) -> tuple[bytes, bytes]:
        """Return the CA's own certificate and key as PEM."""
        return self.certificate.public_bytes(serialization.Encoding.PEM), _pem(self._key)


_USAGES = (
    *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment"),
    *("key_agreement", "key_cert_sign", "crl_sign", "encipher_only", "decipher_only"),
)
_BOTH_SIDES = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    begin: datetime,
    end: datetime,
) -> x509.CertificateBuilder:
    """Return a builder with the fields that all certificates share."""
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(begin)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    plain = serialization.NoEncryption()
    data: bytes = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain
    )
    return data
