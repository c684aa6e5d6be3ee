"""A Maelstrom node with a log on disk: `logging_node.py [keeps-torn-record]`.

It serves lin-kv as a single node, and g-set or broadcast by gossip. Recovery stops at the first damaged record, so a
torn record that stays in the log hides all later ones.
"""

import json
import os
import select
import sys
import time

GOSSIP_S = 0.2
keeps_torn_record = "keeps-torn-record" in sys.argv
registers, elements = {}, set()
me, peers = "", []


def apply(record):
    if "key" in record:
        registers[record["key"]] = record["value"]
    else:
        elements.update(record["elements"])


def recover():
    """Apply the intact records, and return their size."""
    size = 0
    for line in os.pread(log, os.fstat(log).st_size, 0).split(b"\n")[:-1]:
        try:
            apply(json.loads(line))
        except ValueError:
            break
        size += len(line) + 1
    return size


def store(**record):
    global intact_size
    if not keeps_torn_record and os.fstat(log).st_size != intact_size:
        os.ftruncate(log, intact_size)
    line = json.dumps(record).encode() + b"\n"
    if os.write(log, line) < len(line):
        raise OSError("short write")
    os.fsync(log)
    intact_size += len(line)
    apply(record)


def send(dest, **body):
    print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)


def handle(body):
    global me, peers
    match body:
        case {"type": "init"}:
            me = body["node_id"]
            peers = [node for node in body["node_ids"] if node != me]
        case {"type": "add", "element": element} | {"type": "broadcast", "message": element}:
            store(elements=[element])
        case {"type": "gossip"} if new := set(body["elements"]) - elements:
            store(elements=sorted(new))
        case {"type": "read" | "cas", "key": key} if key not in registers:
            return {"type": "error", "code": 20}
        case {"type": "read", "key": key}:
            return {"value": registers[key]}
        case {"type": "read"}:
            return {"value": sorted(elements), "messages": sorted(elements)}
        case {"type": "cas", "key": key} if registers[key] != body["from"]:
            return {"type": "error", "code": 22}
        case {"type": "write", "value": value} | {"type": "cas", "to": value}:
            store(key=body["key"], value=value)
    return {}


def answer(message):
    body = message["body"]
    try:
        reply = handle(body)
    except OSError:
        reply = {"type": "error", "code": 13}
    if "msg_id" in body:
        send(message["src"], **{"type": f"{body['type']}_ok", "in_reply_to": body["msg_id"], **reply})


log = os.open("log", os.O_RDWR | os.O_CREAT | os.O_APPEND)
os.fsync(os.open(".", os.O_RDONLY))
intact_size = recover()
os.fsync(log)
received, gossip_at = b"", 0.0
while True:
    if select.select([0], [], [], GOSSIP_S)[0]:
        *lines, received = (received + (os.read(0, 65536) or sys.exit())).split(b"\n")
        for line in lines:
            answer(json.loads(line))
    if time.monotonic() >= gossip_at:
        gossip_at = time.monotonic() + GOSSIP_S
        for peer in peers:
            send(peer, type="gossip", elements=sorted(elements))
