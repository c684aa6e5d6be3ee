"""Remembers which bundles this user has packed. Any other bundle is foreign code."""

from __future__ import annotations

from pathlib import Path

import msgspec

from seatrial.cache import cache_directory
from seatrial.engine.bundle import Bundle, digest_of
from seatrial.text.surrogates import encode_json


def mark_as_own(bundle: Bundle, launch: msgspec.Struct) -> None:
    marker = _marker(bundle, launch)
    marker.parent.mkdir(parents=True, exist_ok=True)
    marker.touch()


def is_own(bundle: Bundle, launch: msgspec.Struct) -> bool:
    return _marker(bundle, launch).exists()


def _marker(bundle: Bundle, launch: msgspec.Struct) -> Path:
    """The name covers the launch too, because that sets the engine's environment."""
    return cache_directory() / "exact" / "packed" / digest_of(encode_json([bundle.digest, launch]))
