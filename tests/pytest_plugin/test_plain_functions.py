"""Plain `def` tests of a small system on real processes: their time limit, and their warnings of dead threads."""

import sys

import pytest

pytest_plugins = ["pytester"]
pytestmark = [pytest.mark.slow, pytest.mark.full]

NODE = """
import socket, sys, threading

def parse(data):
    kind, body = data.split()

server = socket.create_server((sys.argv[1], 7000))
while True:
    with server.accept()[0] as connection:
        if data := connection.recv(100):
            thread = threading.Thread(target=parse, args=[data])
            thread.start()
            thread.join()
"""
SLOW = """
import time, unittest, pytest

def test_hangs(cluster):
    while True:
        try:
            time.sleep(1000)
        except Exception:
            pass

def test_makes_many_short_calls(cluster):
    while True:
        cluster.statuses(), time.sleep(0.1)

@pytest.mark.usefixtures("cluster")
class TestCase(unittest.TestCase):
    def test_method(self):
        time.sleep(1000)

@pytest.mark.cluster(timeout=0.01)
def test_outlasts_its_mark(cluster):
    time.sleep(0.1)
"""
SHORT_INPUT = """
import socket, time

def test_short_input(cluster):
    with cluster.inject("kill", 2):
        host = cluster.http_url(1).removeprefix("http://").partition(":")[0]
        with socket.create_connection((host, 7000), timeout=30) as connection:
            connection.sendall(b"half")
            connection.recv(1)
        time.sleep(0.2)  # The log is sampled every 0.1 s.
"""


def system(pytester, line=""):
    pytester.makepyfile(node=NODE)
    text = f"""
        name = "parser"
        command = ["{sys.executable}", "-S", "./node.py", "{{peer_host}}"]
        ports.peer = 7000
        endpoints.http = "http://{{peer_address}}"
        {line}"""
    return f"--cluster-system={pytester.makefile('.toml', parser=text)}"


def test_the_time_limit_ends_a_plain_test_and_shows_where_it_was(run_tests, pytester):
    result = run_tests(SLOW, system(pytester), "--cluster-timeout=0.5", "--timeout=100", "-k", "not outlasts")
    result.assert_outcomes(failed=3)
    result.stdout.fnmatch_lines([">*sleep(*)", "E*timed out after 0.5 s (--cluster-timeout)"] * 3)


@pytest.mark.parametrize("options", [[], ["--cluster-timeout=100"]])
def test_only_the_option_limits_a_whole_plain_test(options, run_tests, pytester):
    run_tests(SLOW, system(pytester), *options, "-k", "outlasts").assert_outcomes(passed=1)


@pytest.mark.parametrize(("line", "warnings"), [("", 1), ('edition = "0.7"', 1), ("threads_die_at_eof = true", 0)])
def test_a_thread_that_dies_of_short_input_is_a_warning_unless_declared(line, warnings, run_tests, pytester):
    result = run_tests(SHORT_INPUT, system(pytester, line))
    result.assert_outcomes(passed=1, warnings=warnings)
    assert result.stdout.str().count("not enough values to unpack") == warnings
