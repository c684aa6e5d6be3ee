"""The engine holds the threads of a node that restarts after a long outage, also if no request has a value."""

import json
import subprocess

import pytest
from tests import warm

pytestmark = [pytest.mark.slow, pytest.mark.full, pytest.mark.usefixtures("engine")]

# After a restart, one thread crashes if it runs during the other's recovery. That has many blocks, and no system call.
SERVER = r"""
#include <arpa/inet.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <unistd.h>
#define STEP if (!pthread_mutex_lock(&lock)) pthread_mutex_unlock(&lock);
#define EIGHT(step) step step step step step step step step
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static volatile int is_recovering;
static void *compact(void *unused) {
    for (int round = 0; round < 1000; round++) {
        usleep(500);
        if (is_recovering) abort();
    }
    return NULL;
}
int main(int count, char **arguments) {
    pthread_t thread;
    chdir(arguments[3]);
    if (open("started", O_CREAT | O_EXCL, 0600) < 0) {
        pthread_create(&thread, NULL, compact, NULL);
        is_recovering = 1;
        EIGHT(EIGHT(STEP))
        is_recovering = 0;
    }
    int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    struct sockaddr_in address = {AF_INET, htons(atoi(arguments[2])), {inet_addr(arguments[1])}};
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    bind(listener, (struct sockaddr *)&address, sizeof address);
    listen(listener, 16);
    for (;;) close(accept(listener, NULL, NULL));
}
"""
WORKLOAD = """
import socket
from seatrial.api import Client, Request, Workload, linearizable

class Knocker(Client):
    def knock(self, key):
        socket.create_connection(self.node.address("peer"), timeout=1).close()
        return 0

class Knocking(Workload):
    client, checkers = Knocker, [linearizable(lambda state, f, value, answer: state, 0)]
    clients, rate = 1, 10

    def requests(self, rng):
        while True:
            yield Request("knock", "door")
"""
SYSTEM = """
name = "door"
command = ["{here}/server", "{peer_host}", "{peer_port}", "{data_dir}"]
ports.peer = 7000
survives_on_all_nodes = ["kill"]
"""
TRIAL = """
system = "door.toml"
nodes = 1
environment = "exact"
workloads = ["knocking.py:Knocking"]
faults = []
duration_s = 3
seed = 1
plan = [{ at_us = 500_000, duration_us = 2_000_000, kind = "kill", target = [1] }]
"""


@pytest.mark.parametrize(("setting", "anomalies"), [("", ["process-crashed"]), ("holds = false", [])])
def test_a_race_in_the_recovery_is_found_by_holds(tmp_path, setting, anomalies):
    files = {"server.c": SERVER, "knocking.py": WORKLOAD, "door.toml": SYSTEM, "kill.toml": TRIAL + setting}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    subprocess.run(["cc", "-w", "-g", "-pthread", "-o", "server", "server.c"], cwd=tmp_path, check=True)
    output = warm.run([*warm.SEATRIAL, "run", "kill.toml", "--json"], cwd=tmp_path, timeout=200).stdout
    assert [problem["signature"]["anomaly"] for problem in json.loads(output)["problems"]] == anomalies
