"""Filters in the proxy's process, between a real gRPC client and server."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest


@pytest.mark.slow
@pytest.mark.full
def test_filters_join_an_open_grpc_connection(start_proxy, tools):
    grpc = pytest.importorskip("grpc")
    echo = grpc.unary_unary_rpc_method_handler(lambda request, context: request)
    methods = {"Vote": echo, "Snapshot": echo, "Batch": grpc.stream_stream_rpc_method_handler(lambda each, _: each)}
    server = grpc.server(ThreadPoolExecutor(4), [grpc.method_handlers_generic_handler("pb.Raft", methods)])
    link = {"name": "1-2", "listen": "127.0.0.1:0", "upstream": f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"}
    with ExitStack() as stack:
        server.start()
        stack.callback(server.stop, 0)
        process, proxy = start_proxy("--split-messages", '{"protocol": "grpc"}')
        stack.callback(stack.enter_context(process).terminate)
        address = proxy.ask("POST", "/proxies", {**link, "route": [1, 2, "peer"]}).json["listen"]
        channel = stack.enter_context(grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]))
        vote, snapshot = channel.unary_unary("/pb.Raft/Vote"), channel.unary_unary("/pb.Raft/Snapshot")
        large = bytes(3 << 20)
        assert snapshot(large, timeout=30) == large

        proxy.ask("PUT", "/filters/1", {"action": "hold", "links": [[1, 2]], "types": ["Snapshot"]})
        proxy.ask("PUT", "/filters/2", {"action": "drop", "links": [[1, 2]], "types": ["Vote"], "after": 1})
        held = snapshot.future(large, timeout=60)
        tools.until(lambda: proxy.ask("GET", "/filters/1").json["counters"]["matched"])
        assert vote(b"first", timeout=30) == b"first"
        assert vote.future(b"second", timeout=30).code() == grpc.StatusCode.UNAVAILABLE
        batch = [b"a", large, b"", large]
        assert list(channel.stream_stream("/pb.Raft/Batch")(iter(batch), timeout=30)) == batch
        assert not held.done()

        proxy.ask("POST", "/reset")
        assert (held.result(), vote(b"third", timeout=30)) == (large, b"third")
        assert proxy.ask("GET", "/proxies/1-2").json["counters"]["connections_accepted"] == 1
