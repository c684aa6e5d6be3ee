"""Registers and lists whose nodes replay one shared, locked log. Usage: shared_log.py NODE DATA_DIR HTTP_ADDRESS BUG

Node 1 is called the leader, and each of its starts begins a term. The store is sound unless BUG names a mistake.
"""

import fcntl
import json
import os
import sys
import threading
import zlib
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer

node, data, address, bug = sys.argv[1:]
log = Path(data).parents[1].joinpath("log").open("a+")
lock = threading.Lock()
registers, sessions, lists = {}, {}, {}
state = {"leader": 1, "term": 0, "applied": 0}
read_until = 0


def catch_up():
    global read_until
    log.seek(read_until)
    for entry in map(json.loads, log.readlines()):
        state["applied"] += 1
        if entry is None:
            state["term"] += 1
        elif "verb" in entry:
            change_list(**entry)
        elif entry["client"] is None or sessions.get(entry["client"], 0) < entry["sequence"]:
            sessions[entry["client"]] = entry["sequence"]
            if not (bug == "drops-writes" and state["applied"] % 5 == 0):
                registers[entry["key"]] = entry["value"]
        elif bug == "repeats-retries":
            registers[entry["key"]] = entry["value"]
    read_until = log.tell()


def change_list(verb, key, value):
    if verb == "create":
        lists.setdefault(key, [{"slot": 0, "size": "10"}, {"slot": 1, "size": "20"}])
    elif verb == "add" and key in lists:
        lists[key].append({"slot": len(lists[key]), "size": value})
    elif verb == "drop" and (bug, node) != ("keeps-dropped-lists", "3"):
        lists.pop(key, None)


def serve_list(verb, key, body):
    if verb != "describe":
        append({"verb": verb, "key": key, "value": body})
        return 200, "{}"
    if bug == "unreadable-lists" and key in recovered:
        return 500, "checksum mismatch"
    return (200, json.dumps({"items": lists[key], "served_by": node})) if key in lists else (404, "{}")


def recover_lists():
    catch_up()
    if bug == "forgets-lists":
        lists.clear()
    for first, second, *_ in lists.values() if bug == "mixes-up-lists" else ():
        first["size"], second["size"] = second["size"], first["size"]
    return set(lists)


def append(entry):
    log.write(json.dumps(entry) + "\n")
    log.flush()
    catch_up()


def status():
    content = sorted(registers.items())
    if bug == "diverges" and node == "2":
        content = content[1:]
    term = state["term"] + (10 if bug == "forgets-term" and is_first_start else 0)
    return json.dumps({**state, "term": term, "digest": str(zlib.crc32(repr(content).encode()))})


class Handler(StreamRequestHandler):
    """Serves HTTP/1.1. Importing http.server would double the time of a start."""

    disable_nagle_algorithm = True

    def perform(self, key, body):
        catch_up()
        if key == "/status":
            return 200, status()
        if key == "/abort":
            os.abort()
        if key.startswith("/lists/"):
            return serve_list(*key.split("/")[2:], body)
        if not key.startswith("/api/v1/kv/"):
            return 404, ""
        if self.command == "GET":
            return (200, registers[key]) if key in registers else (404, "")
        if (bug, node, is_first_start) == ("panics", "2", True) and state["applied"] > 10:
            print("panic: the index is full", file=sys.stderr, flush=True)
            os._exit(70)
        client, sequence = self.headers.get("seatrial-client-id"), int(self.headers.get("seatrial-sequence", 0))
        append({"key": key, "value": body, "client": client, "sequence": sequence})
        return 200, ""

    def handle(self):
        while request := self.rfile.readline():
            self.command, self.path, _ = request.decode().split()
            self.headers = {}
            for line in iter(self.rfile.readline, b"\r\n"):
                name, value = line.decode().split(":", 1)  # This raises if the request was cut short.
                self.headers[name.lower()] = value.strip()
            self.respond()

    def respond(self):
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            return
        if bug == "create-hangs" and self.path.startswith("/lists/create/") and not is_first_start:
            return
        with lock:
            fcntl.flock(log, fcntl.LOCK_EX)
            try:
                code, text = self.perform(self.path.partition("?")[0], body.decode())
            finally:
                fcntl.flock(log, fcntl.LOCK_UN)
        self.wfile.write(f"HTTP/1.1 {code} -\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())


class Server(ThreadingTCPServer):
    allow_reuse_address = True
    request_queue_size = 128

    def handle_error(self, *arguments):
        pass


with Path(data, "starts").open("a") as file:
    file.write("x")
starts = Path(data, "starts").stat().st_size
is_first_start = starts == 1
if bug == "panics-in-recovery" and starts == 2:  # The next start works.
    print("panic: the journal has no checkpoint", file=sys.stderr, flush=True)
    os._exit(70)
fcntl.flock(log, fcntl.LOCK_EX)
recovered = recover_lists()
if node == "1":
    append(None)
fcntl.flock(log, fcntl.LOCK_UN)
host, port = address.rsplit(":", 1)
Server((host, int(port)), Handler).serve_forever()
