"""Certificates made on the spot, for servers and their clients."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

import trustme


class Pair(NamedTuple):
    """A certificate and its key, as files."""

    certificate: Path
    key: Path


def issue(
    directory: Path,
    authority: trustme.CA,
    name: str,
    *hosts: str,
    common_name: str | None = None,
    expired: bool = False,
) -> Pair:
    """`name`.crt and `name`.key in the directory, which replace what was there."""
    until = datetime.now(UTC) - timedelta(days=1) if expired else None
    hosts = hosts or ("127.0.0.1", "localhost")
    issued = authority.issue_cert(*hosts, common_name=common_name, not_after=until)
    pair = Pair(directory / f"{name}.crt", directory / f"{name}.key")
    pair.certificate.write_bytes(b"".join(blob.bytes() for blob in issued.cert_chain_pems))
    issued.private_key_pem.write_to_path(pair.key)
    return pair


def authority_file(directory: Path, authority: trustme.CA) -> Path:
    path = directory / "ca.crt"
    authority.cert_pem.write_to_path(path)
    return path
