"""A service on PostgreSQL with one design for each argument. `POST /KEY` stores an order, and `POST /login` logs in."""

import os
import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg

if "indexed" in sys.argv:  # The import would take a third of the other designs' start.
    import redis

TOKEN = f"Bearer {os.getpid()}"  # A restart ends the session.
CLAIM = "INSERT INTO keys VALUES (%s) ON CONFLICT DO NOTHING"
STORE = "INSERT INTO orders VALUES (%s)"


def connect():
    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)


def atomic(db, key):
    with db.transaction():
        if not db.execute(CLAIM, [key]).rowcount:
            return 409
        db.execute(STORE, [key])
    return 200


def key_first(db, key):
    if not db.execute(CLAIM, [key]).rowcount:
        return 409
    db.execute(STORE, [key])
    return 200


def blank_first(db, key):
    if not db.execute("SELECT FROM orders WHERE id = %s", [key]).rowcount:
        (row,) = db.execute("INSERT INTO orders VALUES (NULL) RETURNING ctid").fetchone()
        db.execute("UPDATE orders SET id = %s WHERE ctid = %s", [key, row])
    return 200


def without_key(db, key):
    db.execute(STORE, [key])
    return 200


def upsert(db, key):
    db.execute(CLAIM, [key])
    return 200


def mailing(db, key):
    with db.transaction():
        if db.execute(CLAIM, [key]).rowcount:
            with Path(os.environ.get("MAILBOX", "mail")).open("a") as mailbox:
                print(key, file=mailbox)
            db.execute(STORE, [key])
    return 200


def indexed(db, key):
    atomic(db, key)
    try:
        with redis.Redis.from_url(os.environ["REDIS_URL"]) as index:
            index.sadd("orders", key)
    except redis.RedisError:
        return 503
    return 200


def write_in_background(design):
    while True:
        with suppress(psycopg.Error), connect() as db:
            design(db, f"own {time.time_ns()}")
        time.sleep(0.02)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = b""
        if self.path == "/login":
            status, body = 200, f"Authorization: {TOKEN}\r\n".encode()
        elif "login" in sys.argv and self.headers["Authorization"] != TOKEN:
            status = 401
        else:
            try:
                with connect() as db:
                    status = globals()[sys.argv[1]](db, self.path[1:])
            except psycopg.Error:
                status = 503
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    with connect() as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS keys (id text PRIMARY KEY)")
        connection.execute("CREATE TABLE IF NOT EXISTS orders (id text)")
    if "busy" in sys.argv:
        threading.Thread(target=write_in_background, args=[globals()[sys.argv[1]]], daemon=True).start()
    ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
