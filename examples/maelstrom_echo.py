"""A Maelstrom node for the workload `echo`."""

import json
import sys


def main() -> None:
    for line in sys.stdin:
        message = json.loads(line)
        request = message["body"]
        reply = {"type": f"{request['type']}_ok", "in_reply_to": request["msg_id"]}
        if request["type"] == "echo":
            reply["echo"] = request["echo"]
        print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}), flush=True)


if __name__ == "__main__":
    main()
