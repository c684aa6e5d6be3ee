"""SQLite as an embedded store.

seatrial explore --system sqlite_store.py:Sqlite --option synchronous=FULL
"""

import sqlite3


class Sqlite:
    maintenance = ("vacuum",)

    def __init__(self, directory, synchronous="EXTRA", journal_mode="DELETE"):
        self.db = sqlite3.connect(f"{directory}/db", isolation_level=None)
        self.db.executescript(f"PRAGMA synchronous={synchronous}; PRAGMA journal_mode={journal_mode}")
        self.db.execute("CREATE TABLE IF NOT EXISTS registers(key PRIMARY KEY, value)")

    def read(self, key):
        return self.db.execute("SELECT max(value) FROM registers WHERE key = ?", [key]).fetchone()[0]

    def write(self, key, value):
        self.db.execute("REPLACE INTO registers VALUES(?, ?)", [key, value])

    def delete(self, key):
        self.db.execute("DELETE FROM registers WHERE key = ?", [key])

    def vacuum(self):
        self.db.execute("VACUUM")
