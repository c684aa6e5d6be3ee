"""Programs with sanitizers run under the engine, and each report in a node's log is a finding with its stack."""

import shutil
import subprocess

import pytest

from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.sanitizers import verdicts_of_sanitizers

C_PROGRAM = """#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>
int total, largest = 2147483647;
void *add(void *is_buggy) {
    if (is_buggy) total++;
    return NULL;
}
int misuse(int is_buggy) {
    int *cell = calloc(1, sizeof *cell);
    if (is_buggy) free(cell);
    total = *cell + largest + is_buggy;
    if (!is_buggy) free(cell);
    return 0;
}
int main(int argc, char **argv) {
    pthread_t threads[2];
    for (int i = 0; i < 2; i++) pthread_create(&threads[i], NULL, add, argv[1]);
    for (int i = 0; i < 2; i++) pthread_join(threads[i], NULL);
    return misuse(argc > 1);
}
"""
GO_PROGRAM = """package main
import ("os"; "time")
var total int
func add() {
    if len(os.Args) > 1 { total++ }
}
func main() { go add(); go add(); time.Sleep(time.Second) }
"""


def anomalies_in(log, directory):
    run = RunDirectory(directory)
    run.node(2).mkdir(parents=True, exist_ok=True)
    (run.node(2) / "stderr.log").write_text(log)
    return [anomaly for verdict in verdicts_of_sanitizers(run, [1, 2]) for anomaly in verdict.anomalies]


def assert_reports_only_the_bug(as_node, program, message, stack):
    sound, output = as_node(program)
    assert (sound.status, output) == (0, "")
    execution, output = as_node(program, "buggy")
    first = anomalies_in(f"starting\n{output}later\n{output}", program.parent)[0]
    assert first.message.startswith(f"node 2 reported {message}"), output
    assert stack in first.detail["log_tail"]
    assert "later" not in first.detail["log_tail"]
    assert as_node(program, "buggy") == (execution, output)


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.external
@pytest.mark.parametrize(
    ("sanitizer", "message", "stack"),
    [
        ("address", "AddressSanitizer: heap-use-after-free in misuse (program.c:12)", "freed by thread T0 here"),
        ("thread", "ThreadSanitizer: data race in add (program.c:6)", "Previous write"),
        ("undefined", "undefined behavior at program.c:12: signed integer overflow", "runtime error"),
    ],
)
@pytest.mark.sampled(1)
def test_a_c_program_with_a_sanitizer(sanitizer, message, stack, as_node, tmp_path):
    (tmp_path / "program.c").write_text(C_PROGRAM)
    command = ["cc", "-w", "-g", "-pthread", f"-fsanitize={sanitizer}", "-o", "program", "program.c"]
    if subprocess.run(command, cwd=tmp_path).returncode:
        pytest.skip(f"the compiler lacks -fsanitize={sanitizer}")
    assert_reports_only_the_bug(as_node, tmp_path / "program", message, stack)


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(not shutil.which("go"), reason="go is not installed")
def test_a_go_program_with_the_race_detector(as_node, tmp_path):
    (tmp_path / "main.go").write_text(GO_PROGRAM)
    subprocess.run(["go", "build", "-race", "-o", "program", "main.go"], cwd=tmp_path, check=True)
    assert_reports_only_the_bug(as_node, tmp_path / "program", "a data race in main.add (main.go:5)", "Previous write")
