"""Protects an HTTP server that has no token from the web pages that are open in the user's browser.

A page of another site can send a request to a loopback address, but the browser then names the site in `Origin`. The
site can also point its own name at 127.0.0.1 (DNS rebinding), but that name then appears in `Host`.
"""

from __future__ import annotations

from functools import lru_cache

from seatrial.inputs.addresses import is_loopback, parse_address


def cross_site_error(method: str, host: str | None, origin: str | None, *, loopback_only: bool) -> str | None:
    """Return why the request must be rejected with status 403, or None if it may be served.

    Args:
        method: The request's method.
        host: The `Host` header. Browsers always send it, so a request without one is accepted.
        origin: The `Origin` header.
        loopback_only: Whether the server relies on being reachable only from this host.
    """
    if loopback_only and host and not _names_loopback(host):
        return f"the Host header {host!r} is not a loopback address: use 127.0.0.1 or localhost"
    if origin is not None and method not in ("GET", "HEAD") and origin not in (f"http://{host}", f"https://{host}"):
        return f"a web page from {origin!r} may not send {method} requests to this server"
    return None


@lru_cache(maxsize=16)  # Cached, because this is called for every request to a node.
def _names_loopback(host_header: str) -> bool:
    try:
        return is_loopback(parse_address(host_header)[0])
    except ValueError:
        return is_loopback(host_header)
