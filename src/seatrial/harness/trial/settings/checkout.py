"""paths.json: where a run and the user's checkout were, so that the run's absolute paths work in another checkout."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from seatrial.inputs.files import text_of
from seatrial.inputs.plugins import file_of
from seatrial.text.surrogates import decode_json, encode_json

PATHS: Final = "paths.json"


class Places(msgspec.Struct, frozen=True):
    """The absolute paths of the checkout and of the run directory, at the time of the run."""

    checkout: str
    run: str


def current_checkout() -> Path:
    """Return the root of the git repository around the working directory, or else that directory."""
    here = Path.cwd()
    return next((each for each in (here, *here.parents) if (each / ".git").exists()), here)


def store_places(run: Path) -> None:
    """Write paths.json, if the run's trial.toml names a path in the checkout."""
    checkout = current_checkout()
    if f"{checkout}/" in (run / "trial.toml").read_text(encoding="utf-8"):
        (run / PATHS).write_bytes(encode_json(Places(str(checkout), str(run.resolve()))) + b"\n")


def relocation(run: Path) -> Callable[[str], str]:
    """Return a function that finds a stored run's path, or its `FILE.py:NAME`, on this host. Raises ValueError.

    It tries the checkout that has moved with the run, the original one, the current one, and the run's parents.
    """
    if not (run / PATHS).is_file():
        return str
    try:
        places = decode_json(text_of((run / PATHS).read_bytes()), Places)
    except msgspec.DecodeError as error:
        raise ValueError(f"{PATHS} beside it is damaged: {error}") from error
    original = Path(places.checkout)
    moved = [each for each in (run, *run.parents) if original / run.relative_to(each) == Path(places.run)]
    checkouts = [*moved, original, current_checkout(), Path.cwd(), *run.parents]

    def relocated(name: str) -> str:
        path = file_of(name) or Path(name)
        if original not in path.parents:
            return name
        candidates = (checkout / path.relative_to(original) for checkout in checkouts)
        return name.replace(str(path), str(next(filter(os.path.exists, candidates), path)), 1)

    return relocated
