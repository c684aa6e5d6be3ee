"""The installer, tested with the real package managers against small repositories that each test builds."""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
import subprocess
import time
import venv
import zipfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from seatrial.harness.drivers.packages import installer, package_managers
from seatrial.harness.drivers.packages.installer import MANIFEST, CannotInstall, Packages, environment
from seatrial.harness.drivers.unprivileged import as_nobody

GREETER = Packages(debian={"greeter": "greeter"})
Publish = Callable[[str], None]


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "cache" / "seatrial" / "zoo"


@pytest.fixture
def publish(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Publish:
    """Publish `greeter`, which like redis-server is only a link to a program in another package.

    The argument is the dependency of that other package. apt starts without package lists, as in a container image.
    """
    if missing := [program for program in ("apt-get", "dpkg-deb", "cc") if shutil.which(program) is None]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    repository, program, library = tmp_path / "repository", tmp_path / "tools/usr/bin", tmp_path / "libgreet/usr/lib"
    for directory in (repository, program, library, tmp_path / "greeter/usr/bin", tmp_path / "empty"):
        directory.mkdir(parents=True)
    (tmp_path / "greeter/usr/bin/greeter").symlink_to("/usr/bin/greet-tool")
    for source, arguments in (
        (b'int puts(const char *); void greet(void) { puts("hello"); }', ["-shared", "-fPIC", "-o", "libgreet.so"]),
        (b"void greet(void); int main(void) { greet(); }", ["-L.", "-lgreet", "-o", program / "greet-tool"]),
    ):
        subprocess.run(["cc", "-xc", "-", *arguments], input=source, cwd=library, check=True)
    (tmp_path / "sources.list").write_text(f"deb [trusted=yes] copy:{repository} ./\n")
    (tmp_path / "apt.conf").write_text(
        f'Dir::Etc::sourcelist "{tmp_path}/sources.list"; Dir::Etc::sourceparts "{tmp_path}/empty";\n'
        f'Dir::State::lists "{tmp_path}/empty";\n'
    )
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))

    def build(dependency: str) -> None:
        index = []
        for name, depends in (("greeter", "tools"), ("tools", dependency), ("libgreet", "libc6")):
            control = f"Package: {name}\nVersion: 1\nArchitecture: all\nMaintainer: t\nDepends: {depends}\n"
            (tmp_path / name / "DEBIAN").mkdir()
            (tmp_path / name / "DEBIAN").chmod(0o755)
            (tmp_path / name / "DEBIAN/control").write_text(f"{control}Description: test\n")
            archive = repository / f"{name}.deb"
            subprocess.run(["dpkg-deb", "-Zgzip", "-b", tmp_path / name, archive], capture_output=True, check=True)
            data = archive.read_bytes()
            index.append(f"{control}Filename: ./{name}.deb\nSize: {len(data)}\n")
            index.append(f"SHA256: {hashlib.sha256(data).hexdigest()}\n\n")
        (repository / "Packages").write_text("".join(index))

    return build


def greeting(found: dict[str, str]) -> str:
    return subprocess.run(["greeter"], env=found, capture_output=True, text=True).stdout


@pytest.mark.slow
@pytest.mark.external
def test_a_debian_program_runs_with_its_dependencies_and_a_damaged_copy_is_fetched_again(
    publish: Publish, cache: Path
) -> None:
    publish("libgreet")
    log: list[str] = []
    assert greeting(environment(GREETER, log.append)) == greeting(environment(GREETER, log.append)) == "hello\n"
    assert log == ["installing greeter (debian)"]
    (place,) = cache.iterdir()
    (place / "usr/lib/libgreet.so").unlink()
    assert greeting(environment(GREETER, log.append)) == "hello\n"
    assert "damaged" in log[1] and "libgreet.so" in log[1]
    assert list(cache.iterdir()) == [place]


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.parametrize(
    ("dependency", "packages", "error"),
    [
        ("libc6", GREETER, r"greeter does not start: .*libgreet\.so"),
        ("libgreet", Packages(debian={"greeter": "greeterd"}), "do not contain an executable program greeterd"),
        ("libgreet", Packages(debian={"absent": "absent"}), "Unable to locate package absent"),
    ],
)
def test_a_debian_program_that_cannot_run_is_reported_and_not_cached(
    dependency: str, packages: Packages, error: str, publish: Publish, cache: Path
) -> None:
    publish(dependency)
    with pytest.raises(CannotInstall, match=error):
        environment(packages, print)
    assert list(cache.iterdir()) == []


def wheel_in(directory: Path) -> Path:
    with zipfile.ZipFile(path := directory / "tiny-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("tiny.py", "ANSWER = 42\n")
        wheel.writestr("tiny-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: tiny\nVersion: 1\n")
        wheel.writestr("tiny-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("tiny-1.dist-info/RECORD", "")
    return path


@pytest.mark.slow
@pytest.mark.full
def test_a_directory_that_an_earlier_release_left_unverified_is_replaced(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PIP_USER", "1")  # pip rejects this together with --target.
    packages = Packages(pip=(str(wheel_in(tmp_path)),))
    place = Path(environment(packages, print)["PYTHONPATH"].split(os.pathsep)[0])
    for name in (MANIFEST, "tiny.py"):
        (place / name).unlink()
    environment(packages, print)
    assert (place / "tiny.py").read_text() == "ANSWER = 42\n"


@pytest.mark.slow
@pytest.mark.full
def test_python_packages_are_installed_from_an_environment_without_pip(tmp_path: Path) -> None:
    pytest.importorskip("ensurepip")
    venv.create(tmp_path / "bare", symlinks=True)
    script = (
        "import importlib.util, pathlib, runpy, sys; assert not importlib.util.find_spec('pip')\n"
        "runpy.run_path(sys.argv[1])['fetch_pip']([sys.argv[2]], pathlib.Path(sys.argv[3]))"
    )
    argv = [tmp_path / "bare/bin/python", "-I", "-c", script, package_managers.__file__, wheel_in(tmp_path), tmp_path]
    done = subprocess.run(argv, env={"PATH": str(tmp_path), "HOME": str(tmp_path)}, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "tiny.py").is_file()


@pytest.mark.parametrize("has_home", [True, False])
def test_maven_keeps_its_repository_under_home_if_the_user_database_has_no_home(has_home, tmp_path, monkeypatch):
    (mvn := tmp_path / "mvn").write_text('#!/bin/sh\necho "$@" > arguments\n')
    mvn.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr("pwd.getpwuid", lambda uid: SimpleNamespace(pw_dir=tmp_path / ("." if has_home else "none")))
    package_managers.fetch_maven(["group:artifact:1"], tmp_path)
    is_moved = f"-Dmaven.repo.local={tmp_path}/.m2/repository" in (tmp_path / "arguments").read_text()
    assert is_moved != has_home


def test_the_cause_of_a_maven_failure_is_reported_without_colour_codes_or_advice() -> None:
    output = (
        "\x1b[0m[ERROR] Failed to execute goal on project zoo: Could not find artifact a:b:jar:9 -> [Help 1]\n"
        "[ERROR] \n[ERROR] To see the full stack trace of the errors, re-run Maven with the -e switch.\n"
    )
    described = package_managers.describe_failure(subprocess.CompletedProcess(["mvn"], 1, output, "\x1b[0m\x1b[0m"))
    assert described == "[ERROR] Failed to execute goal on project zoo: Could not find artifact a:b:jar:9 -> [Help 1]"


def test_a_cache_that_cannot_be_written_is_reported(tmp_path: Path) -> None:
    (tmp_path / "cache").write_text("a file")
    with pytest.raises(CannotInstall, match="set XDG_CACHE_HOME"):
        environment(Packages(pip=("tiny",)), print)


@pytest.fixture
def program(tmp_path, monkeypatch):
    """Empty the PATH, and return a function that puts a shell script on it."""
    (directory := tmp_path / "bin").mkdir()
    path = os.environ["PATH"]
    monkeypatch.setenv("PATH", str(directory))

    def add(name, script=""):
        (directory / name).write_text(f"#!/bin/sh\nPATH='{path}'\n{script}\n")
        (directory / name).chmod(0o755)

    return add


SLOW = Packages(maven=("a:b:1",))


def test_an_installation_shows_progress_and_stops_when_it_is_cancelled(program, cache, tmp_path, monkeypatch):
    program("mvn", f"echo $$ > {tmp_path}/pid; echo Downloading b; exec sleep 600")
    monkeypatch.setattr(package_managers, "PROGRESS_S", 0.01)
    monkeypatch.setattr(package_managers, "announce", (lines := []).append)

    async def cancel():
        task = asyncio.create_task(installer.interruptibly(lambda: environment(SLOW, print)))
        async with asyncio.timeout(60):
            while not any(line.endswith(" s: Downloading b") for line in lines):
                await asyncio.sleep(0.01)
        task.cancel()
        await task

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(cancel())
    assert not Path("/proc", (tmp_path / "pid").read_text().strip()).exists()
    assert list(cache.iterdir()) == []


def test_concurrent_runs_install_once_and_delete_old_leftovers(program, cache, tmp_path):
    program("mvn", f"pwd >> {tmp_path}/calls; sleep 0.05")
    (old := cache / "pip-0123456789abcdef.scratch").mkdir(parents=True)
    os.utime(old, (0, time.time() - 2 * installer.ABANDONED_S))
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda _: environment(SLOW, print), range(3)))
    assert (tmp_path / "calls").read_text().split() == [str(place) for place in cache.iterdir()]


def test_without_apt_conda_forge_is_used_or_the_program_is_named(program):
    either = Packages(debian={"store-server": "stored"}, conda={"store": "stored"})
    assert "micromamba or conda, which is not on the PATH; or install stored" in installer.unavailable(either)
    program("micromamba", "echo no store >&2; exit 1")
    assert installer.unavailable(either) is None
    with pytest.raises(CannotInstall, match="micromamba create store"):
        environment(either, print)
    assert "apt-get, which is not on the PATH; or install greeter" in installer.unavailable(GREETER)


def test_a_go_that_cannot_fetch_toolchains_is_rejected(program):
    program("go", "echo go version go1.19.8 linux/amd64")
    with pytest.raises(CannotInstall, match=r"requires Go 1\.21 or later, but the PATH has go1\.19"):
        environment(Packages(go={"example.com/a@v1": "a"}), print)


@pytest.mark.slow
@pytest.mark.external
def test_an_upstream_version_is_pinned_and_an_unknown_one_lists_the_offers(publish):
    publish("libgreet")
    with pytest.raises(CannotInstall, match=r"no version 2 of greeter; it offers 1$"):
        environment(Packages(debian={"greeter=2": "greeter"}), print)
    assert greeting(environment(Packages(debian={"greeter=1": "greeter"}), print)) == "hello\n"


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.timeout(900)
@pytest.mark.skipif(package_managers.conda_program() is None, reason="micromamba is not installed")
def test_postgresql_from_conda_forge_creates_a_database(tmp_path):
    found = environment(Packages(conda={"postgresql=17": "initdb"}), print)
    (data := tmp_path / "data").mkdir()
    command = as_nobody(["initdb", "--no-sync", "--locale=C", "-U", "postgres", data], data)
    done = subprocess.run(command, env=os.environ | found, capture_output=True, text=True, cwd=data)
    assert done.returncode == 0, done.stderr
    assert (data / "PG_VERSION").read_text() == "17\n"
