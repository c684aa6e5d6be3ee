"""Decodes a stored history to UTF-8. The file may be compressed and may be in UTF-8, UTF-16 or UTF-32.

The format is detected from magic numbers and byte-order marks, never from the file name. A truncated compressed file
yields its intact part and is marked as torn.
"""

from __future__ import annotations

import bz2
import codecs
import gzip
import lzma
import zipfile
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from io import BufferedReader, BytesIO, RawIOBase
from json import detect_encoding
from pathlib import Path
from typing import IO, Any, Final, cast

from seatrial.checkers.budget import progress
from seatrial.inputs.python_packages import install_command

BLOCK_BYTES: Final = 1 << 18
LINE_BYTES_MAX: Final = 256 << 20
UNPACKED_BYTES_MAX: Final = 16 << 30
# The highest allowed compression ratio. It applies once the unpacked text exceeds LINE_BYTES_MAX.
EXPANSION_MAX: Final = 500
DEPTH_MAX: Final = 200
TOO_DEEP: Final = f"brackets are nested too deep (the limit is {DEPTH_MAX} levels)"
DIGITS_MAX: Final = 4_300  # Python does not convert longer integers to or from text
TOO_LONG: Final = f"an integer is too long (the limit is {DIGITS_MAX:,} digits); put it in quotes"


class UnreadableHistory(ValueError):
    """A file does not contain a history that can be checked. The message gives the reason and the line."""

    def __init__(self, why: str, line: int | str | None = None) -> None:
        super().__init__(why if line is None else f"line {line}: {why}")
        self.line = line


class StoredText:
    """The text of a file. Call `blocks()` once, and read the attributes afterwards.

    Attributes:
        torn: Why the file is known to be cut off at an arbitrary byte, or an empty string.
        ends_line: Whether the text ends with a line break.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self.torn = ""
        self.ends_line = True
        self._is_packed = False

    def blocks(self) -> Iterator[bytes]:
        """Yield UTF-8 without a byte-order mark, within the limits. Raises OSError, UnreadableHistory."""
        size = self._path.stat().st_size  # The size of a pipe is 0.
        allowed = min(UNPACKED_BYTES_MAX, max(LINE_BYTES_MAX, size * EXPANSION_MAX) if size else UNPACKED_BYTES_MAX)
        total, length, last = 0, 0, b""
        for block in self._decoded():
            total += len(block)
            end = max(block.rfind(b"\n"), block.rfind(b"\r"))
            length = length + len(block) if end < 0 else len(block) - end - 1
            if length > LINE_BYTES_MAX:
                raise UnreadableHistory(f"a line is longer than the limit of {LINE_BYTES_MAX >> 20} MiB")
            if self._is_packed and total > allowed:
                raise UnreadableHistory(f"it unpacks to more than the limit of {allowed >> 20:,} MiB; unpack it first")
            if content := block.rstrip(b"\0"):
                self.ends_line = content.endswith((b"\n", b"\r"))
            last = block or last
            yield block
        if last.rstrip().endswith(b"\0"):  # A power loss leaves zeros in place of the last lines.
            self.torn = "it ends with zero bytes"

    def excerpt(self, wanted: Sequence[int]) -> Iterator[bytes]:
        """Yield the text with only the `wanted` lines, which are in ascending order. All other lines are empty."""
        done = written = 0
        for numbers, block in whole_lines(self.blocks()):
            end = bisect_left(wanted, numbers.stop)
            lines = BytesIO(block).readlines() if end > done else []
            parts: list[bytes] = []
            for number in wanted[done:end]:
                parts += b"\n" * (number - 1 - written), lines[number - numbers.start]
                written = number
            yield b"".join(parts)
            if (done := end) == len(wanted):
                return

    def _decoded(self) -> Iterator[bytes]:
        with self._path.open("rb") as file:
            plain = _decompressed(file)
            progress.file = file
            self._is_packed = plain is not file
            first = self._read(plain)
            encoding = detect_encoding(first)
            decoder = None if encoding.startswith("utf-8") else codecs.getincrementaldecoder(encoding)()
            block = first.removeprefix(codecs.BOM_UTF8)
            while block:
                try:
                    yield block if decoder is None else decoder.decode(block).encode()
                except UnicodeError as error:
                    why = f"the file starts as {encoding} but contains invalid data: {error}"
                    raise UnreadableHistory(why) from error
                block = self._read(plain)
            if decoder is not None and decoder.getstate()[0]:
                self.torn = "its last character is truncated"

    def _read(self, plain: IO[bytes]) -> bytes:
        try:
            return cast(BufferedReader, plain).read1(BLOCK_BYTES)
        except EOFError:
            self.torn = "the compressed file is truncated"
            return b""
        except Exception as error:  # each compression library has its own exception
            if isinstance(error, OSError) and error.errno is not None:
                raise
            raise UnreadableHistory(f"its compressed data is damaged: {error}") from error


def whole_lines(blocks: Iterable[bytes]) -> Iterator[tuple[range, bytes]]:
    """Yield a text as blocks of whole lines, each with its line numbers."""
    numbers = range(1, 1)
    rest: list[bytes] = []
    for block in blocks:
        if end := block.rfind(b"\n") + 1:
            numbers = range(numbers.stop, numbers.stop + block.count(b"\n"))
            yield numbers, b"".join((*rest, memoryview(block)[:end]))
            rest.clear()
        rest.append(block[end:])
    if last := b"".join(rest):
        yield range(numbers.stop, numbers.stop + 1), last + b"\n"


def _decompressed(file: BufferedReader) -> IO[bytes]:
    begin = file.peek(6)
    openers: tuple[tuple[bytes, Callable[[IO[bytes]], IO[bytes]]], ...] = (
        (b"\x1f\x8b", lambda packed: cast(IO[bytes], gzip.GzipFile(fileobj=packed))),
        (b"BZh", bz2.BZ2File),
        (b"\xfd7zXZ\x00", lzma.LZMAFile),
        (b"\x28\xb5\x2f\xfd", _zstandard),
        (b"PK\x03\x04", _zip),
    )
    for magic, opener in openers:
        if begin.startswith(magic):
            return opener(file)
    return file


def _zip(packed: IO[bytes]) -> IO[bytes]:
    try:
        archive = zipfile.ZipFile(packed)
        names = [name for name in archive.namelist() if not name.endswith("/") and not name.startswith("__MACOSX/")]
        if len(names) == 1:
            return archive.open(names[0])
    except (zipfile.BadZipFile, RuntimeError) as error:
        raise UnreadableHistory(f"its zip archive cannot be read: {error}") from error
    raise UnreadableHistory(f"it is a zip archive of {len(names)} files: unpack it and pass the history file")


def _zstandard(packed: IO[bytes]) -> IO[bytes]:
    try:
        import zstandard
    except ImportError:
        remedy = f"unpack it first, or {install_command('zstandard')}"
        raise UnreadableHistory(f"it is compressed with zstd: {remedy}") from None
    return BufferedReader(_ZstandardFrames(packed, zstandard.ZstdDecompressor()))


class _ZstandardFrames(RawIOBase):
    """A reader that raises EOFError for a truncated frame, which the library's own reader takes for the end."""

    _STEP_BYTES: Final = 1024  # This many unpack to at most 32 MiB.

    def __init__(self, packed: IO[bytes], decompressor: Any) -> None:
        self._packed, self._decompressor = packed, decompressor
        self._frame = decompressor.decompressobj()
        self._text = BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not (size := self._text.readinto(buffer)):
            data = (self._frame.eof and self._frame.unused_data) or self._packed.read(self._STEP_BYTES)
            if not data:
                if self._frame.eof:
                    return 0
                raise EOFError
            if self._frame.eof:
                self._frame = self._decompressor.decompressobj()
            self._text = BytesIO(self._frame.decompress(data))
        return size
