"""A node that sends numbered messages to node 2 on request: over two connections in turn, and as datagrams."""

import json
import os
import selectors
import socket
import sys
import time

host, port = sys.argv[1], int(sys.argv[2])
peer = (host.rpartition(".")[0] + ".2", port)
listener = socket.create_server((host, port))
datagrams = socket.socket(type=socket.SOCK_DGRAM)
datagrams.bind((host, port))
selector = selectors.DefaultSelector()
selector.register(listener, selectors.EVENT_READ)
selector.register(datagrams, selectors.EVENT_READ)
received = {"tcp": [], "udp": [], "times": []}


def send():
    connections = [socket.create_connection(peer, source_address=(host, 0)) for _ in range(2)]
    os.write(1, b"sending 200 messages\n")
    for number in range(200):
        connections[number % 2].sendall(b"%4d" % number)
        datagrams.sendto(b"%4d" % number, peer)
        time.sleep(0.02)


while True:
    for key, _ in selector.select():
        if key.fileobj is listener:
            selector.register(listener.accept()[0], selectors.EVENT_READ)
        elif key.fileobj is datagrams:
            received["udp"].append(int(datagrams.recv(4)))
        elif (data := key.fileobj.recv(4)).strip().isdigit():
            received["tcp"].append(int(data))
            received["times"].append(time.monotonic())
        else:
            if data == b"send":
                send()
            if data == b"show":
                key.fileobj.sendall(json.dumps(received).encode())
                received = {"tcp": [], "udp": [], "times": []}
            selector.unregister(key.fileobj)
            key.fileobj.close()
