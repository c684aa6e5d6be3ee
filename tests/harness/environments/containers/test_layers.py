"""Layers are applied in order, and none can reach a file outside the image."""

import gzip
import io
import tarfile
from contextlib import suppress

import pytest
import zstandard

from seatrial.harness.environments.containers.layers import BadImage, RootFileSystem
from seatrial.harness.environments.containers.paths import Mounts


def unpack(directory, *layers):
    """Apply layers whose entries are "NAME", "NAME/", "NAME -> TARGET" or, for a hard link, "NAME => TARGET"."""
    files = RootFileSystem(directory / "root")
    for entries in layers:
        with tarfile.open(directory / "layer", "w:gz") as archive:
            for text in entries:
                name, arrow, target = [*text.split(" "), "", ""][:3]
                entry = tarfile.TarInfo(name)
                entry.linkname, entry.mode = target, 0o4500
                entry.type = {"->": tarfile.SYMTYPE, "=>": tarfile.LNKTYPE}.get(
                    arrow, b"5" if name[-1] == "/" else b"0"
                )
                entry.size = 3 if entry.isfile() else 0
                archive.addfile(entry, io.BytesIO(b"new"))
        files.apply(directory / "layer")
    return {str(path.relative_to(files.root)) for path in files.root.rglob("*") if not path.is_dir()}


def test_a_whiteout_hides_only_the_lower_layers(tmp_path):
    lower = ["a/old", "a/sub/old", "b/gone", "b/kept", "c/replaced/file", "d/file"]
    upper = ["a/new", "a/sub/new", "a/.wh..wh..opq", "b/.wh.gone", "c/replaced", ".wh.d"]
    assert unpack(tmp_path, lower, upper) == {"a/new", "a/sub/new", "b/kept", "c/replaced"}
    assert (tmp_path / "root/b/kept").stat().st_mode & 0o7777 == 0o500


def test_links_resolve_inside_the_image(tmp_path):
    found = unpack(tmp_path, ["usr/lib/", "lib -> /usr/lib", "up -> ../../.."], ["lib/a", "up/b", "c => lib/a"])
    assert {"usr/lib/a", "b", "c"} <= found


@pytest.mark.parametrize(
    "entries",
    [
        ["../outside/file"],
        ["{outside}/file"],
        ["link -> {outside}", "link/file"],
        ["link -> ../outside", "link/file"],
        ["link -> {outside}/file", "link"],
        ["link -> {outside}", "link/"],
        ["link -> {outside}", "link/.wh.file"],
        ["link -> {outside}", "link/.wh..wh..opq"],
        ["hard => ../outside/file"],
        ["link -> {outside}", "hard => link/file"],
        ["link -> {outside}/file", "hard => link"],
        [".wh..."],
        ["loop -> loop", "loop/file"],
    ],
)
def test_nothing_outside_the_image_changes(entries, tmp_path):
    (outside := tmp_path / "outside").mkdir(0o755)
    (outside / "file").write_text("old")
    with suppress(BadImage):
        unpack(tmp_path, *([entry.format(outside=outside)] for entry in entries))
    assert [(path.name, path.read_text(), path.stat().st_nlink) for path in outside.iterdir()] == [("file", "old", 1)]
    assert outside.stat().st_mode & 0o777 == 0o755


@pytest.mark.parametrize(("name", "limit"), [("BYTES_MAX", 8), ("ENTRIES_MAX", 2)])
def test_the_limits_apply_to_all_layers_together(name, limit, tmp_path, monkeypatch):
    monkeypatch.setattr(f"seatrial.harness.environments.containers.layers.{name}", limit)
    with pytest.raises(BadImage, match="exceed the limit"):
        unpack(tmp_path, ["a", "b"], ["c"])
    assert not (tmp_path / "root/c").exists()


def test_a_huge_header_is_rejected(tmp_path):
    with pytest.raises(BadImage, match="header"):
        unpack(tmp_path, ["first", "a" * (2 << 20)])


@pytest.mark.parametrize(
    ("limit", "value", "entries"),
    [
        ("ENTRIES_MAX", 5, ["a/b/c/d/e/f"]),
        ("DEPTH_MAX", 5, ["a/b/c/d/e/f"]),
        ("DEPTH_MAX", 5, ["deep -> a/b/c/d/e", "deep/f"]),
        ("ALL_HEADERS_BYTES_MAX", 500, [letter * 200 for letter in "abc"]),
    ],
)
def test_implied_directories_depth_and_headers_are_limited(limit, value, entries, tmp_path, monkeypatch):
    assert unpack(tmp_path / "within", entries)
    monkeypatch.setattr(f"seatrial.harness.environments.containers.layers.{limit}", value)
    with pytest.raises(BadImage, match="exceed the limit"):
        unpack(tmp_path / "beyond", entries)


def test_a_zstd_layer_may_have_several_frames(tmp_path):
    unpack(tmp_path, ["a/first", "hard => a/first", "last"])
    plain = gzip.decompress((tmp_path / "layer").read_bytes())
    (tmp_path / "layer").write_bytes(zstandard.compress(plain[:700]) + zstandard.compress(plain[700:]))
    RootFileSystem(tmp_path / "other").apply(tmp_path / "layer")
    assert [(tmp_path / "other" / name).read_text() for name in ("hard", "last")] == ["new", "new"]


def test_a_path_belongs_to_the_innermost_volume():
    mounts = Mounts({"/data": "/host/a", "/data/wal": "/host/b"})
    assert [mounts.on_host(path) for path in ("/data", "/data/walrus", "/data/wal/1")] == [
        "/host/a",
        "/host/a/walrus",
        "/host/b/1",
    ]
    assert not mounts.on_host("/host/a/file").startswith("/host")
