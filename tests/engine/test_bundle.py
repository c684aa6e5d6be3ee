"""A bundle repeats an execution without the host's files, holds no credentials, and is unpacked safely."""

import json
import os
import platform
import random
import shutil
import subprocess
import sys

import pytest

from seatrial.engine.bundle import ENGINE, Bundle, digest_of, lookup, replay_warning
from seatrial.engine.execution import Settings, execute
from seatrial.engine.packing import pack
from seatrial.engine.sharing import Sharing
from seatrial.errors import CannotRunHere

ENVIRONMENT = {"PATH": "/usr/bin:/bin"}
KEY = "-----BEGIN PRIVATE KEY-----\n" + "A" * 64 + "\n-----END PRIVATE KEY-----\n"
SMALLEST = [{"path": "/seatrial", "kind": "directory"}, {"path": ENGINE, "kind": "file"}]


def random_tree(root, rng):
    """Create directories, files and links, and return paths that may lead anywhere among them."""
    root.mkdir()
    directories, paths = [root], [root]
    for number in range(30):
        path, other = rng.choice(directories) / f"{rng.choice(['n', 'é ', '.'])}{number}", rng.choice(paths)
        kind = rng.choice(["directory", "file", "absolute", "relative", "dangling"])
        if kind == "directory":
            path.mkdir()
            directories.append(path)
        elif kind == "file":
            path.write_bytes(rng.randbytes(rng.choice([0, 5, 70_000])))
        else:
            path.symlink_to({"absolute": other, "relative": os.path.relpath(other, path.parent)}.get(kind, "none"))
        paths.append(path)
    return [*map(str, paths), *(f"{path}/{name}" for path in paths if path.is_dir() for name in os.listdir(path))]  # noqa: PTH208


@pytest.mark.parametrize("seed", range(5))
def test_a_lookup_ends_where_the_kernels_does(seed, tmp_path):
    for path in random_tree(tmp_path / "tree", random.Random(seed)):
        assert list(lookup(path))[-1] == (os.path.realpath(path) if os.access(path, os.F_OK) else "")


def written(directory, entries=(), **changes):
    manifest = {"command": [], "variables": [], "cpu_features": [], "mounts": {}, "entries": [*SMALLEST, *entries]}
    manifest |= {"machine": platform.machine(), "page_size": os.sysconf("SC_PAGE_SIZE")}
    (directory / "bundle" / "objects").mkdir(parents=True)
    (directory / "bundle" / "manifest.json").write_text(json.dumps(manifest | changes))
    return Bundle.of_run(directory)


@pytest.mark.parametrize(
    ("entries", "changes", "message"),
    [
        ([{"path": "/../out", "kind": "file"}], {}, "malformed"),
        ([{"path": "//out", "kind": "file"}], {}, "malformed"),
        ([{"path": "out", "kind": "file"}], {}, "malformed"),
        ([{"path": "/a", "kind": "symlink"}, {"path": "/a", "kind": "directory"}], {}, "repeated"),
        ([{"path": "/a", "kind": "symlink"}, {"path": "/a/b", "kind": "file"}], {}, "not in one of its directories"),
        ([{"path": "/a", "kind": "hardlink", "target": "/../b"}], {}, "not a link to one of its files"),
        ([{"path": "/a", "kind": "file", "content": "../../b"}], {}, "content"),
        ([{"path": "/a", "kind": "file", "mode": 0o4755}], {}, "mode"),
        ([{"path": "/a", "kind": "file", "content": "0" * 64, "size": 1 << 40}], {}, "the limit is 4 GiB"),
        ([{"path": "/a", "kind": "symlink"}], {"mounts": {"/a": "/a"}}, "the mount"),
        ([], {"format": 2}, "format"),
    ],
)
def test_a_manifest_that_could_leave_its_directory_is_rejected(entries, changes, message, tmp_path):
    with pytest.raises(ValueError, match=f"cannot use the bundle .*: .*{message}"):
        written(tmp_path, entries, **changes)


@pytest.mark.parametrize(
    "stored", [None, b"not compressed", b"(\xb5/\xfd \x01\t\x00\x00b", b"(\xb5/\xfd \x02\x11\x00\x00ab"]
)
def test_a_missing_or_changed_content_is_named(stored, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    bundle = written(tmp_path, [{"path": "/a", "kind": "file", "size": 1, "content": digest_of(b"a")}])
    if stored:
        (tmp_path / "bundle" / "objects" / digest_of(b"a")).write_bytes(stored)
    with pytest.raises(ValueError, match=f"{digest_of(b'a')} is (missing|damaged)"):
        bundle.unpacked()


def test_another_class_of_cpu_is_refused(tmp_path):
    with pytest.raises(CannotRunHere, match=r"differ in .*future"):
        written(tmp_path, cpu_features=["future"]).require_matching_cpu()


@pytest.mark.parametrize(
    ("change", "message"),
    [({"machine": "riscv64"}, "recorded on riscv64, and its programs cannot run"), ({"page_size": 2048}, "had 2 KiB")],
)
def test_another_architecture_or_page_size_is_refused(change, message, tmp_path):
    with pytest.raises(CannotRunHere, match=message):
        written(tmp_path, **change).require_matching_cpu()


def recorded(script, files, run):
    command, lines = ["/bin/sh", "-c", script], []
    execution = execute(command, Settings(seed=1, shares=[str(files)], environment=ENVIRONMENT), output=lines.append)
    assert execution.ending == "exited"
    run.mkdir()
    pack(run, execution, command=command, shares=[str(files)], variables=[], sharing=Sharing([files], execution.inputs))
    return lines, execution.digest


def replayed(run):
    bundle, lines = Bundle.of_run(run), []
    settings = Settings(seed=1, mounts=bundle.mounts(), environment=ENVIRONMENT)
    execution = execute(bundle.manifest.command, settings, output=lines.append, engine=bundle.file(ENGINE))
    return lines, execution.digest


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.usefixtures("engine")
class TestUnderTheEngine:
    @pytest.mark.parametrize("seed", range(20))
    @pytest.mark.sampled(3)
    def test_any_use_of_files_repeats_after_they_are_deleted(self, seed, tmp_path):
        rng, files = random.Random(seed), tmp_path / "files"
        paths = random_tree(files, rng)
        uses = ["cksum {}", "ls -la {}", "ls -f {}/", "readlink -f {}", "test -r {}; echo $?", "(cd {} && cksum *)"]
        uses += ["ln -sfn {} own; cksum own", "stat -Lc '%s %a %i %y' {}", "find {} -type f"]
        lines = [rng.choice(uses).format(f"'{rng.choice(paths)}'") for _ in range(25)]
        (files / "script").write_text("\n".join(["#!/usr/bin/env bash", *lines]))
        (files / "script").chmod(0o755)
        first = recorded(f"{files}/script", files, tmp_path / "run")
        shutil.rmtree(files)
        assert replayed(tmp_path / "run") == first

    def test_credentials_and_unread_files_stay_on_the_host(self, tmp_path, monkeypatch):
        files = tmp_path / "files"
        (files / ".aws").mkdir(parents=True)
        contents = {".aws/config": "one", ".env": "two", "test.pem": KEY, "unread": "three", "plain": "four"}
        for name, content in contents.items():
            (files / name).write_text(content)
        first = recorded(f"cd {files}; ls -l; cksum .aws/config .env test.pem plain", files, tmp_path / "run")
        stored = {path.name for path in (tmp_path / "run/bundle/objects").iterdir()}
        packed = [name for name, content in contents.items() if digest_of(content.encode()) in stored]
        assert packed == ["plain"]
        assert digest_of(b"two") not in (tmp_path / "run/bundle/manifest.json").read_text()
        assert f"withheld  {files}/.env\n" in (tmp_path / "run/bundle/contents.txt").read_text()
        (files / ".env").unlink()
        assert replayed(tmp_path / "run") == first
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "another-host"))
        assert Bundle.of_run(tmp_path / "run").missing_files() == [f"{files}/.env"]
        assert replayed(tmp_path / "run")[1] != first[1]
        (files / ".env").write_text("two")
        assert replayed(tmp_path / "run") == first

    def test_runs_share_their_contents(self, engine, tmp_path, monkeypatch):
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
        (tmp_path / "seatrial/exact").mkdir(parents=True)
        shutil.copy(engine, tmp_path / "seatrial/exact")
        for name in "ab":
            recorded(f"echo {name}", tmp_path, tmp_path / name)
        a, b = ({path.stat().st_ino for path in (tmp_path / name / "bundle/objects").iterdir()} for name in "ab")
        assert a == b != set()

    @pytest.mark.parametrize(
        "statement",
        [
            "close(creat(v[1], 0600)); unlink(v[1]);",
            'pwrite(f, "", 1, *v[1]);',
            "*(char *)mmap(0, 1, PROT_WRITE, MAP_SHARED, f, 0) = *v[1];",
        ],
    )
    @pytest.mark.sampled(1)
    def test_the_digest_covers_paths_offsets_and_final_files(self, statement, tmp_path):
        source = "#include <fcntl.h>\n#include <sys/mman.h>\n#include <unistd.h>\nint main(int c, char **v) {"
        source += f'int f = open("file", O_RDWR | O_CREAT, 0600); ftruncate(f, 999); {statement} }}'
        subprocess.run(["cc", "-w", "-xc", "-o", tmp_path / "program", "-"], input=source, text=True, check=True)
        settings = Settings(seed=1, shares=[str(tmp_path)])
        first, again, other = (execute([str(tmp_path / "program"), word], settings).digest for word in "aab")
        assert first == again != other

    def test_the_kernels_answers_about_interfaces_are_normalized_and_still_understood(self):
        script = """if True:
            import socket, struct
            links = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)
            links.send(struct.pack("IHHII16x", 32, 18, 0x301, 1, 0))  # A dump of RTM_GETLINK.
            print(len(links.recv(9999, socket.MSG_PEEK)), links.recvfrom(9999)[1], socket.if_nameindex())
            print(socket.getaddrinfo("127.0.0.1", 80, flags=socket.AI_ADDRCONFIG)[0][4])
        """
        lines, shares = [], [path for path in {sys.prefix, sys.base_prefix} if path.startswith("/tmp/")]
        execute([sys.executable, "-IS", "-c", script], Settings(seed=1, shares=shares), output=lines.append)
        assert lines == [b"100 (0, 0) [(1, 'lo')]\n", b"('127.0.0.1', 80)\n"]


@pytest.mark.slow
@pytest.mark.usefixtures("engine")
@pytest.mark.full
def test_each_private_key_that_is_packed_is_named(tmp_path):
    (files := tmp_path / "files").mkdir()
    (files / "key.pem").write_text(KEY)
    (files / "key.js").write_text(" +\n".join(map(json.dumps, KEY.splitlines(keepends=True))))
    (files / "parser.js").write_text('const header = "-----BEGIN PRIVATE KEY-----";')
    assert recorded(f"cat {files}/*", files, tmp_path / "run") == replayed(tmp_path / "run")
    listing = (tmp_path / "run/bundle/contents.txt").read_text().splitlines()
    assert [line.split()[-1] for line in listing if "private key" in line] == [f"{files}/key.js"]
    assert f"private keys in {files}/key.js;" in Bundle.of_run(tmp_path / "run").key_warning()


def test_only_an_interpreter_beside_an_uncontrolled_instruction_puts_a_replay_in_doubt():
    assert "under Java and Python uses rdrand" in replay_warning(["Java", "Python"], "rdrand")
    assert replay_warning([], "rdrand") == replay_warning(["Python"], "") == ""
