"""The installer, tested with the real package managers against small repositories that each test builds."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import venv
import zipfile
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from seatrial.harness.systems import package_managers
from seatrial.harness.systems.installer import MANIFEST, CannotInstall, Packages, environment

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
def test_a_directory_that_an_earlier_release_left_unverified_is_replaced(tmp_path: Path) -> None:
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
