"""The reports of the real sanitizers count under their documented options, and lines that resemble them do not."""

import shutil
import subprocess

import pytest

from seatrial.harness.environments.local.nodes import clean_environment
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.sanitizers import verdicts_of_sanitizers

C_PROGRAM = """#include <pthread.h>
#include <stdlib.h>
int total, largest = 2147483647;
void *add(void *unused) { total++; return NULL; }
int misuse(int one) {
    int *cell = calloc(1, sizeof *cell);
    free(cell);
    total = *cell;
    return largest + one;
}
int main(int argc, char **argv) {
    pthread_t threads[2];
    for (int i = 0; i < 2; i++) pthread_create(&threads[i], NULL, add, NULL);
    for (int i = 0; i < 2; i++) pthread_join(threads[i], NULL);
    return misuse(argc) == 0;
}
"""
UNDEFINED_PROGRAM = """#include <string.h>
int numbers[2], *nowhere, zero, big = 40;
_Bool flag;
int main(int argc, char **argv) {
    volatile int sink;
    sink = 1 << big;
    sink = -argc << 1;
    sink = numbers[argc + 1];
    sink = *(int *)((char *)numbers + argc);
    sink = (int)(1e20 * argc);
    memset(&flag, 7, 1), sink = flag;
    memcpy(nowhere, numbers, zero);
    { int none[zero]; }
    sink = __builtin_clz(zero);
    return argc / zero;
}
"""
GO_PROGRAM = """package main
import "time"
var total int
func add() { total++ }
func main() { go add(); go add(); time.Sleep(time.Second / 5) }
"""
TOOLS = {
    "address": ("ASAN_OPTIONS", "AddressSanitizer: heap-use-after-free", "misuse"),
    "thread": ("TSAN_OPTIONS", "ThreadSanitizer: data race", "add"),
    "undefined": (
        "UBSAN_OPTIONS",
        "undefined behavior: signed integer overflow cannot be represented in type",
        "misuse",
    ),
}
OPTIONS = [
    "",
    "color=always",
    "log_path=data/report",
    "log_path=data/report:log_exe_name=1:log_suffix=.txt",
    "symbolize_vs_style=1",
    "print_summary=0:verbosity=1",
    "strip_path_prefix=/tmp/",
    "halt_on_error=1",
]


def anomalies_of(run):
    return [anomaly for verdict in verdicts_of_sanitizers(run, [1]) for anomaly in verdict.anomalies]


def run_as_node(program, directory, environment, prefix=""):
    """Run the program in the directory of node 1, and begin each line of its output with the prefix."""
    run = RunDirectory(directory)
    (run.node(1) / "data").mkdir(parents=True)
    done = subprocess.run([program], cwd=run.node(1), env=environment, capture_output=True, text=True)
    (run.node(1) / "stderr.log").write_text("".join(prefix + line for line in done.stderr.splitlines(keepends=True)))
    return anomalies_of(run)


def identities(anomalies):
    return [(anomaly.detail["error"], anomaly.detail.get("place")) for anomaly in anomalies]


def compiled(source, directory, *flags):
    path = directory / "my sanitizer tests" / "the program.c"
    path.parent.mkdir()
    path.write_text(source)
    if subprocess.run(["cc", "-w", "-pthread", *flags, "-o", directory / "program", path]).returncode:
        pytest.skip(f"the compiler lacks one of {flags}")
    return directory / "program"


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
@pytest.mark.parametrize("tool", TOOLS)
@pytest.mark.sampled(1)
def test_a_report_has_the_same_identity_in_every_form(tool, tmp_path):
    variable, error, function = TOOLS[tool]
    program = compiled(C_PROGRAM, tmp_path, "-g", f"-fsanitize={tool}")
    forms = [(options, "") for options in OPTIONS] + [("color=always", "2026-01-02T03:04:05Z [node 1] stderr: ")]
    for number, (options, prefix) in enumerate(forms):
        found = run_as_node(program, tmp_path / str(number), {variable: f"print_stacktrace=1:{options}"}, prefix)
        assert identities(found)[:1] == [(error, function)], options
    elsewhere = clean_environment({variable: f"print_stacktrace=1:log_path={tmp_path}/outside"})
    assert identities(run_as_node(program, tmp_path / "moved", elsewhere))[:1] == [(error, function)]
    unsymbolized = run_as_node(program, tmp_path / "bare", {variable: "symbolize=0"})
    assert unsymbolized[0].detail["error"] == error


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
def test_each_kind_of_undefined_behavior_counts(tmp_path):
    program = compiled(UNDEFINED_PROGRAM, tmp_path, "-fsanitize=undefined,float-cast-overflow")
    found = run_as_node(program, tmp_path / "run", {})
    log = (tmp_path / "run/nodes/1/stderr.log").read_text()
    assert len(found) == log.count("runtime error") >= 10, log


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(not shutil.which("go"), reason="go is not installed")
def test_the_race_detector_of_go(tmp_path):
    source = tmp_path / "with space"
    source.mkdir()
    (source / "main.go").write_text(GO_PROGRAM)
    subprocess.run(["go", "build", "-race", "-o", "program", "main.go"], cwd=source, check=True)
    forms = [({"GORACE": options}, "") for options in ("", "log_path=data/race", "strip_path_prefix=/ halt_on_error=1")]
    forms += [({}, "12:00:01 store | "), (clean_environment({"GORACE": f"log_path={tmp_path}/outside"}), "")]
    for number, (environment, prefix) in enumerate(forms):
        found = run_as_node(source / "program", tmp_path / str(number), environment, prefix)
        assert identities(found) == [("a data race", "main.add")], environment


@pytest.mark.parametrize(
    "text",
    [
        "",
        "panic: runtime error: index out of range",
        "main.go:3:9: runtime error: index out of range [3] with length 2",
        "hooks.star:3:9: runtime error: division by zero",
        "plugin.c:3:9: runtime error: division by zero; continuing without this hook",
        "init.lua:3:9: runtime error: attempt to index a nil value",
        "level=info msg='built with AddressSanitizer: no'",
        "WARNING: InputSanitizer: rejected a key",
        "==7==ERROR: HtmlSanitizer: unknown tag",
        "ERROR: AddressSanitizer: not available in this build",
        "WARNING: DATA RACE\nis what the detector would print",
        "==7==ERROR: AddressSanitizer: allocator is out of memory trying to allocate 0x100 bytes",
        "==7==WARNING: AddressSanitizer failed to allocate 0x100 bytes",
        "==7==WARNING: ThreadSanitizer: memory layout is incompatible, possibly due to high-entropy ASLR.",
        "FATAL: ThreadSanitizer: unexpected memory mapping 0x5f00-0x5f01",
    ],
)
def test_other_lines_are_not_reports_and_hide_none(text, tmp_path):
    run = RunDirectory(tmp_path)
    run.node(1).mkdir(parents=True)
    (run.node(1) / "stderr.log").write_text(f"{text}\n")
    assert anomalies_of(run) == []
    (run.node(1) / "stderr.log").write_text(f"{text}\nstore.c:3:9: runtime error: division by zero\n")
    assert identities(anomalies_of(run)) == [("undefined behavior: division by zero", "store.c:3")]
