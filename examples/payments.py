"""A payment service on PostgreSQL that should charge once for each `POST /payments/N`, however often it is repeated.

It stores the payment and its idempotency key in separate transactions, which is a bug. The argument `atomic` fixes it.
"""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg


def connect() -> psycopg.Connection:
    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)


def pay_naively(db: psycopg.Connection, number: int) -> None:
    if not db.execute("SELECT FROM keys WHERE id = %s", [number]).rowcount:
        db.execute("INSERT INTO payments VALUES (%s)", [number])
        db.execute("INSERT INTO keys VALUES (%s)", [number])


def pay_atomically(db: psycopg.Connection, number: int) -> None:
    with db.transaction():
        if db.execute("INSERT INTO keys VALUES (%s) ON CONFLICT DO NOTHING", [number]).rowcount:
            db.execute("INSERT INTO payments VALUES (%s)", [number])


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        pay = pay_atomically if "atomic" in sys.argv else pay_naively
        try:
            with connect() as db:
                pay(db, int(self.path.removeprefix("/payments/")))
            self.send_response(204)
        except psycopg.Error:
            self.send_response(503)
        self.end_headers()


if __name__ == "__main__":
    with connect() as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS payments (id bigint)")
        connection.execute("CREATE TABLE IF NOT EXISTS keys (id bigint PRIMARY KEY)")
    ThreadingHTTPServer(("127.0.0.1", int(os.environ.get("PORT", "8000"))), Handler).serve_forever()
