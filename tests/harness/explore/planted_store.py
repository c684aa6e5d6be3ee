"""A store with a write-ahead log and snapshots. It is correct unless the option `bug` selects a planted defect."""

# Importing pathlib would lengthen every start.
# ruff: noqa: PTH104, PTH108, PTH110, PTH116, PTH118, PTH123, PTH208

import json
import mmap
import os
import threading
import time
import zlib
from contextlib import suppress


class Store:
    maintenance = ("snapshot",)

    def __init__(self, directory, bug=""):
        self.directory, self.bugs = directory, bug.split("+")
        self.data, self.broken = {}, False
        self.load_snapshot()
        self.log = os.open(self.path("log"), os.O_RDWR | os.O_CREAT | os.O_APPEND)
        self.sync_directory()
        self.replay()
        if "first-snapshot-not-synced" in self.bugs and "snapshot" not in os.listdir(directory):
            with open(self.path("snapshot.new"), "w") as file:
                file.write("{}")
            os.rename(self.path("snapshot.new"), self.path("snapshot"))

    def path(self, name):
        return os.path.join(self.directory, name)

    def sync_directory(self):
        descriptor = os.open(self.directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def close(self):
        if self.broken and "close-trims-log-after-error" in self.bugs and "snapshot.new" in os.listdir(self.directory):
            os.ftruncate(self.log, 0)

    def load_snapshot(self):
        if "stat-error-means-no-snapshot" in self.bugs and not os.path.exists(self.path("snapshot")):
            return
        missing = OSError if "unreadable-snapshot-is-empty" in self.bugs else FileNotFoundError
        with suppress(missing), open(self.path("snapshot"), "rb") as file:
            self.data = json.loads(file.read())

    def replay(self):
        content = b""
        with suppress(*[OSError] * ("read-error-is-end-of-log" in self.bugs)):
            while part := os.read(self.log, 16384):
                content += part
        valid = 0
        for line in content.splitlines(keepends=True):
            if not line.endswith(b"\n") or line[:8] != b"%08x" % zlib.crc32(line[8:]):
                if "torn-tail-is-fatal" in self.bugs:
                    raise ValueError("the log is damaged")
                break
            self.apply(*json.loads(line[8:]))
            valid += len(line)
        if "recovery-rewrites-log" in self.bugs:
            os.ftruncate(self.log, 0)
            self.write_all(self.log, content[:valid])
        elif valid < os.fstat(self.log).st_size and "torn-tail-is-kept" not in self.bugs:
            os.ftruncate(self.log, valid)
        os.fsync(self.log)

    def apply(self, key, value):
        if value is None:
            self.data.pop(key, None)
        else:
            self.data[key] = value

    def write_all(self, descriptor, content):
        while content:
            content = content[os.write(descriptor, content) :]

    def read(self, key):
        return self.data.get(key)

    def write(self, key, value):
        if self.broken:
            raise OSError("the store is read-only after a disk error")
        record = json.dumps([key, value]).encode() + b"\n"
        record = b"%08x" % zlib.crc32(record) + record
        self.broken = True
        if "short-write-ignored" in self.bugs:
            os.write(self.log, record)
        elif not (value is None and "delete-not-logged" in self.bugs):
            with suppress(*[OSError] * ("write-error-ignored" in self.bugs)):
                self.write_all(self.log, record)
        if "log-not-synced" not in self.bugs:
            with suppress(*[OSError] * ("sync-error-ignored" in self.bugs)):
                os.fsync(self.log)
        self.broken = False
        self.apply(key, value)

    def delete(self, key):
        self.write(key, None)

    def snapshot(self):
        if self.broken:
            raise OSError("the store is read-only after a disk error")
        self.broken = True
        if "log-trimmed-first" in self.bugs:
            os.ftruncate(self.log, 0)
        self.save_snapshot()
        os.ftruncate(self.log, 0)
        os.fsync(self.log)
        self.broken = False

    def save_snapshot(self):
        name = "snapshot" if "snapshot-in-place" in self.bugs else "snapshot.new"
        descriptor = os.open(self.path(name), os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        try:
            self.write_all(descriptor, json.dumps(self.data).encode())
            if "rename-before-sync" not in self.bugs or "snapshot" not in os.listdir(self.directory):
                os.fsync(descriptor)
        finally:
            os.close(descriptor)
        if "unlink-before-rename" in self.bugs:
            with suppress(FileNotFoundError):
                os.unlink(self.path("snapshot"))
        if name != "snapshot":
            os.rename(self.path(name), self.path("snapshot"))
        self.sync_directory()


class KnowsItsFile(Store):
    """A correct store that refuses a copy of its files, which it recognizes by the time of a marker's last change."""

    def __init__(self, directory):
        super().__init__(directory)
        if "marker" not in os.listdir(directory):
            open(self.path("new"), "w").close()
            os.utime(self.path("new"), (1, 1))
            os.rename(self.path("new"), self.path("marker"))
        if os.stat(self.path("marker")).st_mtime != 1:
            raise ValueError("the directory is a copy")


class GroupCommit(Store):
    """A store for concurrent writers. With a bug, a writer relies on a sync that began before its write."""

    maintenance = ()

    def __init__(self, directory, bug=""):
        super().__init__(directory, "log-not-synced")
        self.bug, self.writing, self.syncing = bug, threading.Lock(), threading.Lock()

    def write(self, key, value):
        with self.writing:
            super().write(key, value)
        if self.syncing.acquire(blocking=not self.bug):
            os.fsync(self.log)
            time.sleep(0.1 if self.bug else 0)
            self.syncing.release()


class Mapped:
    """A store that keeps one page for each key in a shared mapping. It has no long values and no deletion."""

    def __init__(self, directory, bug=""):
        self.bug, descriptor = bug, os.open(os.path.join(directory, "pages"), os.O_RDWR | os.O_CREAT)
        os.ftruncate(descriptor, 64 * mmap.PAGESIZE)
        os.fsync(descriptor)
        self.pages = mmap.mmap(descriptor, 0)

    def find(self, key):
        """Return the offset and the value of the key's page, or of the first free page."""
        for offset in range(0, len(self.pages), mmap.PAGESIZE):
            name, _, value = self.pages[offset : offset + 64].rstrip(b"\0").decode().partition("=")
            if name in (key, ""):
                return offset, value or None
        raise OSError("the store is full")

    def read(self, key):
        return self.find(key)[1]

    def write(self, key, value):
        offset = self.find(key)[0]
        self.pages[offset : offset + 64] = f"{key}={value}".encode().ljust(64, b"\0")
        if self.bug != "mapping-not-synced":
            self.pages.flush()


class FilePerKey(Store):
    """A store that replaces one file for each write."""

    maintenance = ()

    def __init__(self, directory, bug=""):
        self.directory, self.bugs = directory, bug.split("+")

    def read(self, key):
        with suppress(FileNotFoundError), open(self.path("key-" + key.encode().hex())) as file:
            return file.read() or None

    def write(self, key, value):
        new = self.path("new." + "".join(chr(ord("a") + byte % 26) for byte in os.urandom(12)))  # As mkstemp does.
        with open(new, "w") as file:
            file.write(value or "")
            file.flush()
            os.fsync(file.fileno())
        os.rename(new, self.path("key-" + key.encode().hex()))
        if "directory-not-synced" not in self.bugs:
            self.sync_directory()


class Preallocates(Store):
    """It cannot use an empty file that it meant to extend. With the bug "repairs", it then extends it and exits."""

    maintenance = ()

    def __init__(self, directory, bug=""):
        super().__init__(directory, bug)
        existed = os.path.exists(self.path("space"))
        space = os.open(self.path("space"), os.O_RDWR | os.O_CREAT)
        self.unusable = existed and not os.fstat(space).st_size
        if not self.unusable or bug == "repairs":
            os.ftruncate(space, 4096)
        if self.unusable and bug == "repairs":
            raise OSError("the file was empty")

    def read(self, key):
        if self.unusable:
            raise OSError("the file is empty")
        return super().read(key)


class Shadow:
    """A store that appends its whole table, and then points a header at it. With a bug, no sync separates the two."""

    def __init__(self, directory, bug=""):
        self.bug, self.file = bug, os.open(os.path.join(directory, "db"), os.O_RDWR | os.O_CREAT)
        extent = os.pread(self.file, 32, 0).strip(b"\0").split()
        self.data = json.loads(os.pread(self.file, *map(int, extent))) if extent else {}

    def read(self, key):
        return self.data.get(key)

    def write(self, key, value):
        self.data[key] = value
        offset = os.fstat(self.file).st_size + mmap.PAGESIZE
        size = os.pwrite(self.file, json.dumps(self.data).encode(), offset)
        if self.bug != "no-barrier":
            os.fsync(self.file)
        os.pwrite(self.file, b"%16d%16d" % (size, offset), 0)
        os.fsync(self.file)
