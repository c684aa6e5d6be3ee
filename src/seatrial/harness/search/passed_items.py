"""Finds the items that a resumed search need not run again.

Under the engine, every file that the earlier trials opened is compared. On real processes, only the files that the
commands name or link are known, so passes are kept only for a compiled program, or a Python script without installed
packages.

Invariant: a pass is kept only if the settings, the variables, Seatrial and every file of the passing runs are the same.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from msgspec import structs

from seatrial.engine.build import source_digest
from seatrial.harness.search.checklist.judging import ItemState
from seatrial.harness.search.checklist.table import ItemName
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.record.journal import Journal, Kept, Used
from seatrial.harness.search.resuming import replayed
from seatrial.harness.trial.runners.dask_runner import sources
from seatrial.harness.trial.settings.facts import Topic
from seatrial.harness.trial.settings.model import Trial
from seatrial.private_state import keyed_digest
from seatrial.text.surrogates import encode_json

# These variables differ between two commands or terminals. Any other may configure the nodes or the client.
_OF_SESSION: Final = re.compile(
    r"_|OLDPWD|SHLVL|COLUMNS|LINES|DISPLAY|WINDOWID|GPG_TTY|(SSH|TERM|TMUX|XDG_SESSION|GNOME_TERMINAL|VSCODE|WT)(_\w+)?"
)


def digest_of_settings(base: Trial) -> str:
    """Return a digest of everything apart from the files that decides what an item tests, or "" if there is no key."""
    variables = sorted(pair for pair in os.environ.items() if not _OF_SESSION.fullmatch(pair[0]))
    without_seed = structs.replace(base, seed=0, tunables=None, duration_s=1)  # The seed has chosen those as well.
    return _keyed(encode_json([without_seed, str(Path.cwd()), variables, _version_of_seatrial()]))


@cache
def _version_of_seatrial() -> str:
    return sources() + source_digest()


def _digest_of_files(files: Sequence[str]) -> str:
    """Return "" if a file cannot be read."""
    digest = hashlib.sha256()
    try:
        for file in files:
            with Path(file).open("rb") as opened:
                digest.update(hashlib.file_digest(opened, "sha256").digest())
    except OSError:
        return ""
    return _keyed(digest.digest())


def _keyed(content: bytes) -> str:
    """An option or a file may hold a password."""
    with suppress(OSError, RuntimeError):  # A search needs no writable private state.
        return keyed_digest(content)
    return ""


class PassedItems:
    """Records the files behind the passes of one search, and takes over the passes of earlier ones."""

    def __init__(self, campaign: Campaign) -> None:
        self._campaign = campaign
        self._recorded: set[str] = set()

    def note_files(self, item: str, files: Sequence[str]) -> None:
        """Record the files that a run has used. Most of them are those of the earlier runs."""
        if files:
            new = [file for file in files if file not in self._recorded]
            self._recorded.update(new)
            self._campaign.record(Used(item=item, files=new, digest=_digest_of_files(new)))

    def keep(self, journals: Sequence[Journal], settings: str) -> list[str]:
        """Take over each item that has passed and never failed with this program. Return their names."""
        wanted = set(self._campaign.checklist.pending)
        if not self._campaign.facts.knows(Topic.LEADER):
            wanted.discard(ItemName.REPLICATION)  # Its run shows the leader.
        passes: dict[str, tuple[Kept, list[str]]] = {}
        for earlier, used in _of_same_program(journals, settings):
            files = [file for record in used for file in record.files]
            for name in sorted(wanted):
                result = earlier.checklist.result_of(name)
                if result.state is ItemState.FAILED:
                    wanted.remove(name)
                elif result.state is ItemState.PASSED and any(record.item == name for record in used):
                    passes[name] = Kept(item=name, detail=result.detail, failover_s=earlier.facts.failover_s), files
        kept = [name for name in passes if name in wanted]
        for name in kept:
            record, files = passes[name]
            self.note_files(name, files)
            self._campaign.record(record)
        return kept


def _of_same_program(journals: Sequence[Journal], settings: str) -> Iterator[tuple[Campaign, list[Used]]]:
    for journal in journals:
        if settings and journal.began.settings == settings:
            used = [record for record in journal.records() if isinstance(record, Used)]
            if all(record.digest and record.digest == _digest_of_files(record.files) for record in used):
                yield replayed(journal), used
