"""Parsing of `host:port` addresses, and the loopback test that decides whether a server requires a token."""

from __future__ import annotations

from ipaddress import IPv6Address, ip_address


def parse_address(address: str, *, strict: bool = True) -> tuple[str, int]:
    """Return the host and port of "host:port" or "[IPv6]:port".

    Args:
        address: The text to parse.
        strict: If False, the host may be empty (every interface) or an IPv6 address without brackets.

    Raises:
        ValueError: The text is not an address.
    """
    host, colon, port = address.rpartition(":")
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    is_port = port.isascii() and port.isdecimal() and len(port) <= 5 and int(port) <= 65535
    is_explicit = bare and not (":" in host and host == bare)
    is_host = (is_explicit or not strict) and not set(bare) & set("[] ")
    if not (colon and is_port and is_host):
        raise ValueError(f"{address!r} is not host:port (for example 127.0.0.1:9092 or [::1]:9092)")
    return bare, int(port)


def show_address(host: str, port: int) -> str:
    """Format an address in the form that `parse_address` reads."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback(host: str) -> bool:
    """Return whether `host` is `localhost` or a loopback IP address. Other names can resolve to any host."""
    if host.lower() == "localhost":
        return True
    try:
        address = ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return False
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped.is_loopback
    return address.is_loopback
