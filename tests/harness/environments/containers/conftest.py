"""Images that are built from this host's Debian packages, and a real registry on loopback that serves them."""

import hashlib
import io
import json
import platform
import re
import shutil
import socket
import subprocess
import tarfile
import time
from pathlib import Path

import pytest

from seatrial.harness.cluster.ports import lease_addresses, split_address
from seatrial.harness.environments.local.netns.client import unavailable

TOOLS = ("sh", "cat", "chmod", "chown", "find", "getent", "id", "mkdir", "mv", "rm", "setpriv", "sleep", "touch")
ACCOUNTS = {
    "etc/passwd": "root:x:0:0::/root:/bin/sh\nservice:x:999:998::/data:/bin/sh\n",
    "etc/group": "root:x:0:\nservice:x:998:\n",
}


def need(*programs):
    if missing := [program for program in programs if shutil.which(program) is None]:
        pytest.skip(f"not installed: {', '.join(missing)}")


def layer_of(programs, trees, files, volumes):
    libraries = [
        str(path)
        for tree in trees
        for path in Path(tree).rglob("*")
        if path.suffix == ".so" or path.parent.name == "bin"
    ]
    paths = {f"usr/bin/{Path(name).name}": shutil.which(name) for name in programs}
    linked = subprocess.run(["ldd", *paths.values(), *libraries], capture_output=True, text=True).stdout
    paths |= {path[1:]: path for path in (*re.findall(r"(/\S+) \(0x", linked), *trees)}
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w", dereference=True) as archive:

        def add(name, text="", **fields):
            entry = tarfile.TarInfo(name)
            for key, value in {"size": len(text), "mode": 0o755, **fields}.items():
                setattr(entry, key, value)
            archive.addfile(entry, io.BytesIO(text.encode()))

        add("bin", type=tarfile.SYMTYPE, linkname="/usr/bin")
        add("tmp", type=tarfile.DIRTYPE, mode=0o1777)
        for name, path in paths.items():
            archive.add(path, name)
        for name in volumes:
            add(name[1:], type=tarfile.DIRTYPE, uid=999, gid=998, mode=0o700)
        for name, text in files.items():
            if text.startswith("-> "):
                add(name, type=tarfile.SYMTYPE, linkname=text[3:])
            else:
                add(name, text)
    return content.getvalue()


@pytest.fixture
def build(tmp_path, monkeypatch):
    """Return a function that writes an archive as `docker save` does, and returns its path."""
    need("skopeo", *TOOLS)
    if reason := unavailable():
        pytest.skip(reason)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))

    def build(name, programs=(), trees=(), files=None, architecture=None, **configuration):
        need(*programs)
        layer = layer_of((*TOOLS, *programs), trees, ACCOUNTS | (files or {}), configuration.get("Volumes", ()))
        described = {
            "architecture": architecture or {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
            "os": "linux",
            "config": configuration,
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
        }
        manifest = [{"Config": "config.json", "RepoTags": [f"{name}:latest"], "Layers": ["layer.tar"]}]
        members = {
            "layer.tar": layer,
            "config.json": json.dumps(described).encode(),
            "manifest.json": json.dumps(manifest).encode(),
        }
        with tarfile.open(path := tmp_path / f"{name}.tar", "w") as archive:
            for member, content in members.items():
                (entry := tarfile.TarInfo(member)).size = len(content)
                archive.addfile(entry, io.BytesIO(content))
        return path

    return build


@pytest.fixture
def registry(tmp_path):
    """The address of a running registry."""
    need("docker-registry")
    lease = lease_addresses()
    address = lease.address(1, 5000)
    settings = {
        "version": 0.1,
        "storage": {"filesystem": {"rootdirectory": str(tmp_path / "registry")}},
        "http": {"addr": address},
    }
    (tmp_path / "registry.yml").write_text(json.dumps(settings))
    with subprocess.Popen(["docker-registry", "serve", tmp_path / "registry.yml"]) as server:
        try:
            deadline = time.monotonic() + 60
            while True:
                with socket.socket() as probe:
                    if not probe.connect_ex(split_address(address)):
                        break
                assert time.monotonic() < deadline and server.poll() is None, "the registry did not start"
                time.sleep(0.05)
            yield address
        finally:
            server.kill()
            lease.close()
