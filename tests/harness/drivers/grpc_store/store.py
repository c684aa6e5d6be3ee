"""A store over gRPC in which only node 1 serves. Its arguments are a flaw, its number, its address and its directory.

The test generates the module `kv_pb2`. With the flaw "volatile", the keys are kept only in memory.
"""

import asyncio
import dbm.dumb
import sys

import kv_pb2 as pb
from grpclib.const import Cardinality, Handler
from grpclib.server import Server
from shared import status_pb2

flaw, node, host, port, directory = sys.argv[1:]
keys = {} if flaw == "volatile" else dbm.dumb.open(f"{directory}/keys")  # noqa: SIM115
sequences = {}


def put(request):
    if request.sequence > sequences.get(request.client, 0):
        sequences[request.client] = request.sequence
        keys[request.key] = request.value
    return {}


def get(request):
    return {"value": keys[request.key]} if request.key in keys else {"outcome": "NO_KEY"}


def delete(request):
    keys.pop(request.key, None)
    return {}


def handler(method, request_class, reply_class):
    async def handle(stream):
        request = await stream.recv_message()
        is_served = node == "1" or reply_class is status_pb2.NodeStatus
        await stream.send_message(reply_class(**(method(request) if is_served else {"outcome": "NOT_LEADER"})))

    return Handler(handle, Cardinality.UNARY_UNARY, request_class, reply_class)


class Store:
    def __mapping__(self):
        status = handler(lambda _: {"leader": "n1", "term": 3}, status_pb2.Empty, status_pb2.NodeStatus)
        return {
            "/test.kv.Store/Put": handler(put, pb.PutRequest, pb.PutReply),
            "/test.kv.Store/Get": handler(get, pb.GetRequest, pb.GetReply),
            "/test.kv.Store/Delete": handler(delete, pb.GetRequest, pb.PutReply),
            "/test.kv.Store/Status": status,
        }


async def main():
    server = Server([Store()])
    await server.start(host, int(port))
    await server.wait_closed()


asyncio.run(main())
