"""Copy this project to the directory `counter`, with an image of this host's Redis, so that none has to be pulled."""

import hashlib
import io
import json
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

PROJECT = Path("counter")
DIRECTORY = PROJECT / "redis"


def layer() -> bytes:
    names = ("sh", "sleep", "redis-server", "redis-cli")
    files = {f"bin/{name}": shutil.which(name) or sys.exit(f"{name} is not installed") for name in names}
    libraries = subprocess.run(["ldd", *files.values()], capture_output=True, text=True, check=True).stdout
    files |= {path[1:]: path for path in re.findall(r"(/\S+) \(0x", libraries)}
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w", dereference=True) as archive:
        for name, path in files.items():
            archive.add(path, name)
    return content.getvalue()


def blob(kind: str, content: bytes) -> dict[str, object]:
    digest = hashlib.sha256(content).hexdigest()
    (DIRECTORY / digest).write_bytes(content)
    return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}


if __name__ == "__main__":
    if PROJECT.exists():
        sys.exit(f"{PROJECT} already exists; remove it first")
    shutil.copytree(Path(__file__).parent, PROJECT)
    for command in (PROJECT / "template").iterdir():
        command.chmod(0o755)
    DIRECTORY.mkdir()
    files = blob("layer.v1.tar", layer())
    settings = {
        "os": "linux",
        "config": {"Volumes": {"/data": {}}, "WorkingDir": "/data"},
        "rootfs": {"type": "layers", "diff_ids": [files["digest"]]},
    }
    manifest = {"schemaVersion": 2, "config": blob("config.v1+json", json.dumps(settings).encode()), "layers": [files]}
    (DIRECTORY / "manifest.json").write_text(json.dumps(manifest))
