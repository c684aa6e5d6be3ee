"""gdb, core files and packet captures show an execution without changing it."""

import random
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from seatrial.cli.debug_command import CALL_NS
from seatrial.engine.execution import Settings, execute
from seatrial.engine.inspector import CannotInspect, gdb_command, inspecting
from seatrial.engine.messages import read_capture
from seatrial.engine.pcap import write_pcap

pytestmark = [pytest.mark.slow, pytest.mark.external, pytest.mark.usefixtures("engine")]

STOP_NS = 50_000_000
GO_PROGRAM = """package main
import "time"
var greeting = "unset"
func idle() { time.Sleep(time.Second) }
func main() { greeting = "hello"; idle(); println(greeting) }
"""
RESTARTED = """#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <unistd.h>
void serve(int number) { usleep(1000); dup(1); }
void *start(void *text) { serve(atoi(text)); return NULL; }
int main(int argc, char **argv) { pthread_create(&(pthread_t){0}, NULL, start, argv[1]); usleep(300000); raise(9); }
"""


def needs(*programs):
    missing = [program for program in programs if not shutil.which(program)]
    return pytest.mark.skipif(bool(missing), reason=f"{', '.join(missing)} is not installed")


@pytest.fixture(scope="module")
def debuggee(tmp_path_factory):
    program = tmp_path_factory.mktemp("debuggee") / "debuggee"
    source = Path(__file__).with_name("programs") / "debuggee.c"
    subprocess.run(["cc", "-g", "-pthread", "-o", program, source], check=True)
    return str(program)


def inspected(as_node, command, action, seed=1, until_ns=STOP_NS):
    with inspecting(action) as channel:
        return as_node(*command, seed=seed, until_ns=until_ns, inspector=channel)[0]


def batch(commands):
    return ["-nx", "-batch", *(f"-ex={command}" for command in commands)]


def debug(as_node, command, commands, directory, seed=1, until_ns=STOP_NS):
    """Run gdb's commands on node 1, and require that the execution is the one without gdb."""
    started = []

    def attach(inspector):
        inspector.await_start(1)
        process = inspector.matching(1, None)[0]
        program = inspector.copy_program(process, directory)
        started.append(inspector.start_gdb(process, gdb_command(program, Path("/")), batch(commands)))

    execution = inspected(as_node, command, attach, seed, until_ns)
    assert started[0].wait(60) in (0, 1)
    assert execution.ending == "exited", execution.failure
    assert execution.digest == as_node(*command, seed=seed)[0].digest


@needs("gdb")
def test_every_thread_hits_a_breakpoint_each_time_and_a_child_never_does(as_node, debuggee, tmp_path, capfd):
    debug(as_node, [debuggee], ['dprintf add,"hit %ld %g\\n", amount, weight', "continue"], tmp_path)
    printed = capfd.readouterr().out
    assert sorted(re.findall(r"hit (\d) 0.5", printed)) == sorted("123" * 20)
    assert "exited with code 03" in printed


@needs("gdb")
def test_a_watchpoint_sees_the_writes_of_all_threads(as_node, debuggee, tmp_path, capfd):
    debug(as_node, [debuggee], ["watch total", *["continue"] * 61], tmp_path)
    values = re.findall(r"New value = (\d+)", capfd.readouterr().out)
    assert (len(values), values[-1]) == (60, "1120")


@needs("gdb")
def test_time_stands_still_nothing_can_be_written_and_a_crash_stops(as_node, debuggee, tmp_path, capfd):
    commands = ["monitor time", "shell sleep 0.2", "monitor time", "set var total = 5", "print total", "continue"]
    debug(as_node, [debuggee, "crash"], commands, tmp_path)
    printed = "".join(capfd.readouterr())
    assert printed.count("0.050000 s") == 2
    assert "$1 = 1000" in printed
    assert re.search(r"received signal SIGSEGV.*\*\(volatile char \*\)NULL", printed, re.DOTALL)


@needs("gdb")
@pytest.mark.parametrize("seed", range(20))
@pytest.mark.sampled(2)
def test_no_sequence_of_commands_changes_the_execution(seed, as_node, debuggee, tmp_path, capfd):
    choices = ["break add", "tbreak tick", "break write", "break mmap", "watch ticks", "awatch total", "delete"]
    choices += ["continue", "next", "step", "finish", "stepi 40", "nexti 9", "thread 2", "thread 4", "backtrace"] * 2
    debug(as_node, [debuggee], ["tbreak add", "continue", *random.Random(seed).choices(choices, k=60)], tmp_path, seed)
    printed = "".join(capfd.readouterr())
    assert "hit Temporary breakpoint 1, add" in printed
    assert "SIGTRAP" not in printed


@pytest.fixture(scope="module")
def restarted(tmp_path_factory):
    """A command that is down for a second, and then runs a program twice. The program kills itself."""
    program = tmp_path_factory.mktemp("restarted") / "restarted"
    subprocess.run(["cc", "-g", "-pthread", "-xc", "-o", program, "-"], input=RESTARTED, text=True, check=True)
    return ["sh", "-c", f"sleep 1; {program} 11; sleep 1; {program} 22; true"]


@needs("gdb")
def test_gdb_waits_for_a_node_that_is_down_and_follows_its_restart(as_node, restarted, tmp_path, capfd):
    debug(as_node, restarted, ['dprintf serve,"hit %d\\n", number', "continue"], tmp_path)
    printed = capfd.readouterr()
    assert re.search(r"hit 11\n.*executing new program.*hit 22\n.*with signal SIGKILL", printed.out, re.DOTALL), printed
    assert re.search(r"ended by signal 9 .* at 1\.\d+ s", printed.out + printed.err)


@needs("gdb")
def test_gdb_stops_in_the_thread_and_the_call_that_the_log_shows_for_a_time(as_node, restarted, tmp_path, capfd):
    as_node(*restarted, trace=tmp_path / "calls")
    call = next(line for line in (tmp_path / "calls").read_text().splitlines() if " dup(" in line)
    debug(as_node, restarted, ["backtrace"], tmp_path, until_ns=round(float(call.split()[0]) * 1e9) - CALL_NS)
    assert re.search(r"#0 .*dup \(.*\n#1 .* in serve ", capfd.readouterr().out)


def test_the_time_of_a_crash_is_reported(as_node, debuggee):
    child, crash, _ = as_node(debuggee, "crash")[0].error_exits
    assert (child.status, crash.node, crash.status) == (7, 1, -11)
    assert child.time_ns < 10**9 < crash.time_ns


def core_of(as_node, command, directory):
    def write(inspector):
        process = inspector.matching(1, None)[0]
        inspector.copy_program(process, directory)
        inspector.write_core(process, directory / "core")

    assert inspected(as_node, command, write).ending == "until"
    return directory / "core"


@needs("gdb")
def test_gdb_reads_the_threads_and_variables_of_a_core(as_node, debuggee, tmp_path):
    core = core_of(as_node, [debuggee], tmp_path)
    command = [*gdb_command(tmp_path / "debuggee", Path("/")), core, *batch(["thread apply all bt", "print total"])]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert sorted(re.findall(r"in work \(amount=0x(\d)\)", printed)) == ["1", "2", "3"]
    assert "$1 = 1000" in printed


@needs("go", "dlv")
def test_delve_reads_the_goroutines_and_variables_of_a_core(as_node, debuggee, tmp_path):
    (tmp_path / "main.go").write_text(GO_PROGRAM)
    program = Path(debuggee).with_name("greeter")
    subprocess.run(["go", "build", "-gcflags=-N -l", "-o", program, tmp_path / "main.go"], check=True)
    core = core_of(as_node, [program], tmp_path)
    command = [
        "dlv",
        "core",
        "--check-go-version=false",
        "--allow-non-terminal-interactive",
        tmp_path / "greeter",
        core,
    ]
    done = subprocess.run(command, input="print main.greeting\ngoroutines -t\nexit\n", capture_output=True, text=True)
    assert '"hello"' in done.stdout, done
    assert "main.idle" in done.stdout, done


@pytest.mark.parametrize(("node", "wanted", "message"), [(2, None, "node 2 is not running"), (1, "java", "debuggee")])
def test_a_process_that_does_not_exist_is_reported(node, wanted, message, as_node, debuggee):
    with pytest.raises(CannotInspect, match=message):
        inspected(as_node, [debuggee], lambda inspector: inspector.matching(node, wanted))


TALK = """
import random, socket, threading
listener = socket.create_server(("127.0.0.1", 4000))
def send():
    with socket.create_connection(("127.0.0.1", 4000)) as client:
        client.sendall(random.Random(1).randbytes(200_001))
threading.Thread(target=send).start()
listener.accept()[0].makefile("rb").read()
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("127.0.0.1", 4001))
udp.sendto(b"ping", ("127.0.0.1", 4001))
udp.recv(9)
"""


@needs("tshark")
def test_tshark_reads_what_was_sent_and_finds_no_fault_in_the_packets(tmp_path):
    shares = [path for path in {sys.prefix, sys.base_prefix} if path.startswith("/tmp/")]
    execute([sys.executable, "-IS", "-c", TALK], Settings(seed=1, shares=shares, capture=tmp_path / "capture"))
    messages = list(read_capture(tmp_path / "capture", 0))
    assert {message.fate for message in messages if message.size} == {"arrived"}
    write_pcap(messages, tmp_path / "pcap")
    sound = "ip.checksum.status == 1 && (udp || tcp.checksum.status == 1) && !tcp.analysis.flags"
    command = ["tshark", "-n", "-r", tmp_path / "pcap", "-oip.check_checksum:TRUE", "-otcp.check_checksum:TRUE"]
    command += ["-Y", sound, "-Tfields", "-etcp.payload", "-eudp.payload"]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    assert bytes.fromhex(printed) == random.Random(1).randbytes(200_001) + b"ping"
