"""Creates a throwaway certificate authority and node certificates for the built-in server's option `tls`.

An existing authority is reused, so that clients still trust a cluster that is restarted in the same directory.
"""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Collection
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key

VALID: Final = timedelta(days=365)


def certificate_for(directory: Path, name: str, hosts: Collection[str]) -> tuple[Path, Path]:
    """Create a certificate and key signed by the directory's CA, and return their paths. A missing CA is created."""
    directory.mkdir(parents=True, exist_ok=True)
    ca_key_file, ca_file = directory / "ca.key", directory / "ca.crt"
    if not (ca_key_file.exists() and ca_file.exists()):
        key = _new_key(ca_key_file)
        ca_file.write_bytes(_signed(key, "seatrial throw-away authority", None, key, ()))
    ca_key = load_pem_private_key(ca_key_file.read_bytes(), None)
    assert isinstance(ca_key, ec.EllipticCurvePrivateKey), "we made it"
    authority = x509.load_pem_x509_certificate(ca_file.read_bytes())
    certificate, key_file = directory / f"{name}.crt", directory / f"{name}.key"
    certificate.write_bytes(_signed(_new_key(key_file), name, authority, ca_key, hosts))
    return certificate, key_file


def _new_key(path: Path) -> ec.EllipticCurvePrivateKey:
    key = ec.generate_private_key(ec.SECP256R1())
    path.unlink(missing_ok=True)
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return key


def _signed(
    key: ec.EllipticCurvePrivateKey,
    name: str,
    authority: x509.Certificate | None,
    authority_key: ec.EllipticCurvePrivateKey,
    hosts: Collection[str],
) -> bytes:
    """Return a certificate in PEM format. It is a self-signed CA certificate if `authority` is None."""
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject if authority is None else authority.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + VALID)
        .add_extension(x509.BasicConstraints(ca=authority is None, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(authority_key.public_key()), critical=False)
        .add_extension(_usage(signs=authority is None), critical=True)
    )
    if hosts:
        names = x509.SubjectAlternativeName([_general_name(host) for host in hosts])
        builder = builder.add_extension(names, critical=False)
    return builder.sign(authority_key, hashes.SHA256()).public_bytes(Encoding.PEM)


def _usage(*, signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs,
        crl_sign=signs,
        encipher_only=False,
        decipher_only=False,
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
