"""A client program that keeps its data in memory. Its argument names a planted defect."""

import json
import sys

defect, data = sys.argv[1], {}


def handle(type, key=None, value=None, **fields):
    if type == "read" and key not in data:
        return {"type": "error", "code": 20}
    if type == "cas" and defect == "no-cas":
        return {"type": "error", "code": 10}
    if type == "cas" and data.get(key) != fields["from"]:
        return {"type": "error", "code": 22}
    if type == "txn":
        for _, name, _ in fields["txn"]:
            data.setdefault(name, [])
        done = []
        for f, name, element in fields["txn"]:
            if f == "append" and not forgets():
                data[name].append(element)
            done.append([f, name, element if f == "append" else list(data[name])])
        return {"txn": done}
    if type in ("write", "cas") and not forgets():
        data[key] = fields.get("to", value)
    elif type == "create":
        data.setdefault(key, value)
    elif type == "transfer":
        if data[key][value["from"]] < value["amount"]:
            return {"type": "error", "code": 14}
        data[key][value["from"]] -= value["amount"]
        data[key][value["to"]] += 0 if forgets() else value["amount"]
    elif type in ("enqueue", "append") and not forgets():
        data.setdefault(key, []).append(value)
    elif type == "dequeue":
        return {"value": data[key].pop(0) if data.get(key) else None}
    elif type in ("read", "final_read", "drain"):
        return {"value": data.pop(key, []) if type == "drain" else data.get(key, [])}
    return {}


def forgets():
    return defect == "forgets" and body["msg_id"] % 3 == 0


for line in sys.stdin:
    body = json.loads(line)["body"]
    reply = {"type": f"{body['type']}_ok", "in_reply_to": body["msg_id"], **handle(**body)}
    if body["msg_id"] == 20 and defect == "exits":
        sys.exit("out of connections")
    if body["msg_id"] == 20 and defect == "chatters":
        print("connected to the database")
    if body["msg_id"] > 20 and defect == "misnames" and "value" in reply:
        reply["result"] = reply.pop("value")
    if body["msg_id"] == 20 and defect == "unsure":
        reply = {"type": "error", "in_reply_to": 20}
    if body["msg_id"] == 1 and defect == "not-ready":
        reply = {"type": "error", "code": 11, "in_reply_to": 1}
    print(json.dumps({"body": reply}), flush=True)
