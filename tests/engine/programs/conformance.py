"""Uses threads, asyncio, sockets, signals and subprocesses, and prints the same on Linux and under the engine."""

import array
import asyncio
import os
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor


async def echo(reader, writer):
    writer.write((await reader.readline()).upper())
    writer.close()


async def ask(port, word):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(word + b"\n")
    answer = await reader.read()
    writer.close()
    return answer


async def serve():
    async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        print(await asyncio.gather(*(ask(port, word) for word in (b"a", b"b", b"c"))))


def interrupt(*_):
    raise TimeoutError


asyncio.run(serve())
with ThreadPoolExecutor(4) as pool:
    print(sum(pool.map(lambda n: time.sleep(0.001) or n * n, range(40))))
    signal.signal(signal.SIGALRM, interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.02)
        time.sleep(100)
    except TimeoutError:
        print("the main thread was interrupted")
print(subprocess.run(["/bin/cat"], input=b"x" * 300_000, capture_output=True).stdout.count(b"x"))
near, far = socket.socketpair()
if os.fork() == 0:
    os.write(socket.recv_fds(far, 1, 1)[1][0], b"through a passed descriptor")
    os._exit(0)
reading, writing = os.pipe()
time.sleep(0.01)
near.sendmsg([b"x"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [writing]))])
print(os.read(reading, 100), os.wait()[1])
print("passed")
