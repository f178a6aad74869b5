"""Minimal certificate authority. Requires the `cryptography` package."""

from __future__ import annotations

import ipaddress
import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from urllib.parse import quote, unquote

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID, PublicKeyAlgorithmOID

from raftcoord.server.handling.client_certificates import SCHEME

SigningKey = (
    rsa.RSAPrivateKey
    | ec.EllipticCurvePrivateKey
    | ed25519.Ed25519PrivateKey
    | ed448.Ed448PrivateKey
)


def dns_names(certificate: bytes) -> list[str]:
    """Return the DNS names of a PEM certificate, or an empty list for other data."""
    return _alternative_names(certificate, x509.DNSName)


def host_names(certificate: bytes) -> list[str]:
    """Return the DNS names and IP addresses of a PEM certificate; none for other data."""
    return _alternative_names(certificate, x509.DNSName, x509.IPAddress)


def client_identity(certificate: bytes) -> str | None:
    """Return the identity in a certificate from `issue_client`, or None for other data."""
    uris = _alternative_names(certificate, x509.UniformResourceIdentifier)
    return next((unquote(one.removeprefix(SCHEME)) for one in uris if one.startswith(SCHEME)), None)


def _alternative_names(certificate: bytes, *kinds: type[x509.GeneralName]) -> list[str]:
    try:
        extensions = x509.load_pem_x509_certificate(certificate).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound):
        return []
    return [str(name.value) for name in names if isinstance(name, kinds)]


class Authority:
    """Certificate authority (CA), given by its own certificate and private key."""

    def __init__(self, certificate: x509.Certificate, key: SigningKey) -> None:
        self.certificate = certificate
        self._key = key
        self._identifier = _key_identifier(certificate, key)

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
    def read(cls, certificates: bytes, key: bytes) -> Authority:
        """Load a CA from PEM data. Raises ValueError, with the reason, if it cannot sign.

        Args:
            certificates: may also have those of other CAs, as in a chain or while the CA changes.
        """
        signer = _signing_key(key)
        own = list(_certificates_of(signer, certificates))
        if not own:
            raise ValueError("the key belongs to another CA")
        latest = max(own, key=lambda one: one.not_valid_after_utc)
        if latest.not_valid_after_utc <= datetime.now(UTC):
            raise ValueError(f"it expired on {latest.not_valid_after_utc:%Y-%m-%d}: replace it")
        return cls(latest, signer)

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
        builder = (
            _builder(_name(name), self.certificate.subject, key.public_key(), begin, end)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.KeyUsage(**usage), critical=True)
            .add_extension(x509.ExtendedKeyUsage(sides), critical=False)
            .add_extension(self._identifier, critical=False)
        )
        return self._sign(builder).public_bytes(serialization.Encoding.PEM), _pem(key)

    def _sign(self, builder: x509.CertificateBuilder) -> x509.Certificate:
        if isinstance(self._key, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey):
            return builder.sign(self._key, None)  # these have their own hash (RFC 8032)
        digest = hashes.SHA256()
        if self.certificate.public_key_algorithm_oid == PublicKeyAlgorithmOID.RSASSA_PSS:
            # Such a key may not sign with RSA's default padding (RFC 4055 §1.2).
            pss = padding.PSS(padding.MGF1(digest), padding.PSS.DIGEST_LENGTH)
            return builder.sign(self._key, digest, rsa_padding=pss)
        return builder.sign(self._key, digest)

    def files(self) -> tuple[bytes, bytes]:
        """Return the CA's own certificate and key as PEM."""
        return self.certificate.public_bytes(serialization.Encoding.PEM), _pem(self._key)


_USAGES = (
    *("digital_signature", "content_commitment", "key_encipherment", "data_encipherment"),
    *("key_agreement", "key_cert_sign", "crl_sign", "encipher_only", "decipher_only"),
)
_BOTH_SIDES = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]


def _signing_key(pem: bytes) -> SigningKey:
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except TypeError as error:
        raise ValueError("the key is encrypted: decrypt a copy with `openssl pkey`") from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise ValueError("the key is not a private key of a known type in PEM format") from error
    if not isinstance(key, SigningKey):
        raise ValueError("TLS 1.3 needs an RSA, ECDSA or EdDSA key")
    return key


def _certificates_of(key: SigningKey, pem: bytes) -> Iterator[x509.Certificate]:
    try:
        certificates = x509.load_pem_x509_certificates(pem)
    except ValueError as error:
        raise ValueError("the certificate is not in PEM format") from error
    for certificate in certificates:
        with suppress(UnsupportedAlgorithm):
            if certificate.public_key() == key.public_key():
                yield certificate


def _key_identifier(certificate: x509.Certificate, key: SigningKey) -> x509.AuthorityKeyIdentifier:
    """Return how a certificate names this CA: by the CA's own identifier (RFC 5280 §4.2.1.2)."""
    try:
        own = certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own)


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


def _pem(key: SigningKey) -> bytes:
    plain = serialization.NoEncryption()
    data: bytes = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain
    )
    return data
