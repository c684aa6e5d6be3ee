"""A Maelstrom node for every workload: `maelstrom_node.py WORKLOAD [BUG]`.

Sets and counters are replicated by gossip, and journaled in the working directory. Registers, transactions and logs
are one value in the service lin-kv.
"""

import itertools
import json
import os
import queue
import sys
import threading
import time
from pathlib import Path

workload, bug = [*sys.argv[1:], ""][:2]
printing, serial, ids, replies = threading.Lock(), threading.Lock(), itertools.count(1), {}
me, neighbors = "", []
journal = Path("journal")
facts = dict(map(json.loads, journal.read_text().splitlines())) if journal.exists() else {}
local = {}


def send(dest, **body):
    with printing:
        print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)


def call(dest, **body):
    replies[number := next(ids)] = answer = queue.Queue()
    send(dest, msg_id=number, **body)
    return answer.get()


def gossip(known):
    for neighbor in neighbors:
        send(neighbor, type="gossip", facts=known)


def gossip_forever():
    while bug != "no-retry":
        time.sleep(0.2)
        gossip(dict(facts))


def learn(value):
    name = f"{me} {os.getpid()} {next(ids)}"
    with serial, journal.open("a") as file:
        file.write(json.dumps([name, value]) + "\n")
        file.flush()
        if bug != "no-sync":
            os.fsync(file.fileno())
            os.fsync(directory := os.open(".", os.O_RDONLY))
            os.close(directory)
    facts[name] = value
    gossip({name: value})


def step(state, type, **request):
    """Apply a request to the shared state, and return the fields of the reply."""
    key = str(request.get("key"))
    if type in ("read", "cas") and key not in state:
        return {"type": "error", "code": 20}
    if type == "read":
        return {"value": state[key]}
    if type == "cas" and state[key] != request["from"]:
        return {"type": "error", "code": 22}
    if type in ("write", "cas"):
        state[key] = request.get("to", request.get("value"))
    elif type == "txn":
        for part in (steps := [list(part) for part in request["txn"]]):
            name = str(part[1])
            if part[0] == "r":
                part[2] = state.get(name)
            else:
                state[name] = [*state.get(name, []), part[2]] if part[0] == "append" else part[2]
        return {"txn": steps}
    elif type == "send":
        state[key] = [*state.get(key, []), request["msg"]]
        return {"offset": len(state[key]) - 1}
    elif type == "poll":
        return {"msgs": {k: list(enumerate(state.get(k, [])))[at : at + 8] for k, at in request["offsets"].items()}}
    elif type == "commit_offsets":
        state.update({f"committed {k}": at + 5 * (bug == "commits-ahead") for k, at in request["offsets"].items()})
    elif type == "list_committed_offsets":
        return {"offsets": {k: state[f"committed {k}"] for k in request["keys"] if f"committed {k}" in state}}
    return {}


def shared(request):
    store = bug if bug.endswith("-kv") else "lin-kv"
    with serial:
        while bug != "local":
            old = call(store, type="read", key="state").get("value", {})
            reply = step(new := dict(old), **request)
            change = {"key": "state", "from": old, "to": new, "create_if_not_exists": True}
            if new == old or call(store, type="cas", **change)["type"] == "cas_ok":
                return reply
        return step(local, **request)


def handle(body):
    global me
    match body["type"]:
        case "init":
            me = body["node_id"]
            neighbors[:] = set(body["node_ids"]) - {me} if workload.endswith(("-set", "-counter")) else []
            threading.Thread(target=gossip_forever, daemon=True).start()
        case "topology":
            neighbors[:] = body["topology"][me]
        case "echo":
            print("hello", flush=True) if bug == "chatters" else None
            return {"echo": body["echo"][: -1 if bug else None]}
        case "generate" if bug == "lin-tso":
            return {"id": call("lin-tso", type="ts")["ts"]}
        case "generate":
            return {"id": next(ids) if bug else [me, os.getpid(), next(ids)]}
        case "broadcast" | "add":
            learn(next(body[field] for field in ("message", "element", "delta") if field in body))
        case "read" if "key" not in body:
            values = list(dict(facts).values())
            return {"messages": values, "value": sum(values) if "counter" in workload else values}
        case _:
            return shared(body)
    return {}


def answer(source, body):
    send(source, **{"type": f"{body['type']}_ok", "in_reply_to": body["msg_id"], **handle(body)})


for line in sys.stdin:
    message = json.loads(line)
    if "in_reply_to" in message["body"]:
        replies.pop(message["body"]["in_reply_to"]).put(message["body"])
    elif message["body"]["type"] == "gossip":
        facts.update(message["body"]["facts"])
    else:
        threading.Thread(target=answer, args=(message["src"], message["body"]), daemon=True).start()
