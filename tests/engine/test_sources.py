"""The source lines of a program's instructions are those that gdb shows."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from seatrial.engine.blocks.disassembly import decode
from seatrial.engine.blocks.functions import Origin
from seatrial.engine.blocks.sources import Location, Sources

PROGRAMS = Path(__file__).with_name("programs")
SAMPLE = 1500
LIBRARY_USER = """#include <algorithm>
#include <vector>
#include "twice.h"
int main(int count, char **) {
    std::vector<int> numbers{3, twice(count), 1};
    std::sort(numbers.begin(), numbers.end());
    return numbers[1];
}
"""
BUILDS = [
    "gcc -w -g -pthread races.c",
    "gcc -w -g -O2 -gz -pthread races.c",
    "g++ -g main.cpp",
    "g++ -g -O2 main.cpp",
    "g++ -gdwarf-4 -O2 -ffunction-sections -Wl,--gc-sections main.cpp",
    pytest.param("rustc --edition 2021 -g -O races.rs", marks=pytest.mark.external),
    pytest.param("go build races.go", marks=pytest.mark.external),
]


def lines_in_gdb(program, addresses):
    script = program.with_name("lines.py")
    script.write_text(
        f"import json\nplaces = map(gdb.find_pc_line, {addresses})\n"
        "print(json.dumps([(place.symtab.fullname() if place.symtab else '', place.line) for place in places]))"
    )
    done = subprocess.run(["gdb", "-nx", "-batch", "-x", script, program], capture_output=True, text=True, check=True)
    return [Location("", file, line) for file, line in json.loads(done.stdout.splitlines()[-1])]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("build", BUILDS)
@pytest.mark.sampled(2)
def test_lines_agree_with_gdb(tmp_path, build):
    *command, source = build.split()
    for tool in (command[0], "gdb"):
        if not shutil.which(tool):
            pytest.skip(f"{tool} is not installed")
    for file in PROGRAMS.glob("races.*"):
        shutil.copy(file, tmp_path)
    (tmp_path / "main.cpp").write_text(LIBRARY_USER)
    (tmp_path / "twice.h").write_text("inline int twice(int number) {\n    return 2 * number;\n}\n")
    subprocess.run([*command, "-o", "program", source], cwd=tmp_path, check=True)
    sources = Sources(tmp_path / "program")
    program, elf = sources.program, sources.program.elf
    functions = [function for function in program.functions if program.origin_of(function) is not Origin.RUNTIME]
    if command[0] == "rustc":  # Most of its code is the standard library's.
        functions = [function for function in functions if "races" in function.name]
    addresses = [at for function in functions for at in decode(elf, function).instructions]
    addresses = addresses[:: 1 + len(addresses) // SAMPLE]
    ours = sources.locate_offsets(map(elf.offset_of, addresses))
    compared = 0
    for address, theirs in zip(addresses, lines_in_gdb(tmp_path / "program", addresses), strict=True):
        location = ours[elf.offset_of(address)]
        if theirs.file.startswith(str(tmp_path)):
            assert (os.path.normpath(location.file), location.line) == (theirs.file, theirs.line), hex(address)
            compared += 1
        elif location.file.startswith(str(tmp_path)):  # It must be the user's call of inlined library code.
            assert "-O" in build or command[0] == "go", hex(address)
            assert location.line <= len(Path(location.file).read_text().splitlines()), hex(address)
    assert compared > 10


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("gcc") or not shutil.which("addr2line"), reason="needs gcc and addr2line")
def test_a_host_without_a_compiler_finds_the_same_lines(tmp_path, monkeypatch):
    subprocess.run(["gcc", "-w", "-g", "-pthread", "-o", tmp_path / "program", PROGRAMS / "stuck.c"], check=True)
    sources = Sources(tmp_path / "program")
    main = next(function for function in sources.program.functions if function.name == "main")
    addresses = sorted(decode(sources.program.elf, main).instructions)
    expected = sources.locate(addresses)
    assert all(location.line for location in expected.values())
    monkeypatch.setenv("PATH", str(tmp_path))
    assert sources.locate(addresses) == expected


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(not shutil.which("go"), reason="go is not installed")
def test_a_go_test_that_is_named_by_its_file_is_the_users_code(tmp_path):
    source = PROGRAMS.parents[1] / "arm64/commit_test.go"
    subprocess.run(["go", "test", "-c", "-o", tmp_path / "program", source], check=True)
    program = Sources(tmp_path / "program").program
    origins = {function.name.partition(".")[2]: program.origin_of(function) for function in program.functions}
    assert origins["onAcknowledged"] is Origin.OWN
    assert origins["tRunner"] is not Origin.OWN
