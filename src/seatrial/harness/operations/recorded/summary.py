"""Describes the objects and the kinds of request that a search finds in a recording."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from textwrap import fill
from typing import Final

from seatrial.harness.operations.recorded.file import Alteration
from seatrial.harness.operations.recorded.library import Understanding
from seatrial.harness.operations.sources import Row
from seatrial.text.wording import plural

TEXT_WIDTH: Final = 68
NO_OBJECTS: Final = 'none was found; under [recording], set `object` to the path of one, such as "/tables/{key}"'
ALTERATIONS: Final = {  # Each continues a sentence such as "12 that ...".
    Alteration.CLIENT_HEADERS: "lose headers that describe the client, such as user-agent",
    Alteration.UNREADABLE_HEADER: "lose a header whose value is not UTF-8 text",
    Alteration.CREDENTIAL_HEADER: "lose a header with credentials, unless [client] headers has it",
    Alteration.RECOMPRESSED: "are compressed again, so their bytes may differ",
    Alteration.DECOMPRESSED: "lose their Content-Encoding, because it cannot be applied again",
    Alteration.TRAILERS: "lose the headers that follow their body",
    Alteration.REDACTED: "have REDACTED in place of a value that may be a credential",
    Alteration.PLACEHOLDER: "contain {key} or {@NAME}, which the replay replaces",
    Alteration.TRANSACTION: "are sent without their transaction",
    Alteration.BLOCKING: "are sent inside a transaction, where they cannot block",
    Alteration.DATABASE: "are sent to database 0 in place of another",
    Alteration.SHARED_KEY: "share a key with others, because an object has only three",
}


def summary_rows(path: Path, found: Understanding, objects: Sequence[str] | None = None) -> Iterator[Row]:
    """`objects` are the paths of the objects. A recording of RESP has none."""
    is_http = objects is not None
    yield Row("recorded", f"{plural(found.requests, 'request')} in {path}")
    place = f" at {', '.join(objects)}" if objects else ""
    yield Row("objects", f"{found.objects:,}{place}" if found.objects or not is_http else NO_OBJECTS)
    for label, kinds in (("changes", found.changes), ("reads", found.reads)):
        if kinds:
            yield Row(label, _with_counts(kinds) if is_http else _names(kinds))
    if found.logins:
        yield Row("logins", "\n".join(found.logins))
    if found.altered:
        counts = found.altered.most_common()
        yield Row("altered", "\n".join(f"{count:,} that {ALTERATIONS[reason]}" for reason, count in counts))
    if found.omitted:
        yield Row("omitted", "\n".join(f"{count:,} that {reason}" for reason, count in found.omitted.most_common()))


def _with_counts(counts: Counter[str]) -> str:
    width = max(map(len, counts))
    return "\n".join(f"{kind:{width}}  {count:6,}" for kind, count in counts.most_common())


def _names(counts: Counter[str]) -> str:
    """No line ends within the name of a subcommand."""
    names = ", ".join(name.replace(" ", "\0") for name in sorted(counts))
    return fill(names, TEXT_WIDTH, break_on_hyphens=False).replace("\0", " ")
