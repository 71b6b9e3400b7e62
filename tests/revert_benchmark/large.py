"""Compares a large revert with the time that sqlite3 needs to write the same rows."""

import shutil
import sqlite3
import subprocess
import time
from contextlib import closing
from itertools import zip_longest
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory

from .node import running
from .states import opened

SCHEMA = """
CREATE TABLE customer (id INTEGER PRIMARY KEY, email TEXT UNIQUE, name TEXT,
  spent INTEGER NOT NULL DEFAULT 0);
CREATE TABLE item (id INTEGER PRIMARY KEY, title TEXT, cents INTEGER,
  stock INTEGER CHECK (stock >= 0));
CREATE TABLE sale (id INTEGER PRIMARY KEY, customer INTEGER NOT NULL REFERENCES customer,
  item INTEGER NOT NULL REFERENCES item, cents INTEGER, at TEXT DEFAULT CURRENT_TIMESTAMP);
"""
AFTER_THE_ROWS = """
CREATE INDEX sale_customer ON sale (customer);
CREATE INDEX sale_item ON sale (item);
CREATE TRIGGER spend AFTER INSERT ON sale BEGIN
  UPDATE customer SET spent = spent + new.cents WHERE id = new.customer; END;
"""
# Each mistake, and the statement with which sqlite3 writes its rows from a copy.
# Without a WHERE, SQLite would copy the b-trees instead of inserting rows.
MISTAKES = {
    "delete": ("DELETE FROM sale", "INSERT INTO sale SELECT * FROM old.sale WHERE 1"),
    "update": (
        "UPDATE sale SET cents = 0",
        "UPDATE sale SET cents = (SELECT cents FROM old.sale AS o WHERE o.id = sale.id)",
    ),
}
# Without a later write, a revert could simply put the old pages back.
LATER_WRITE = "INSERT INTO item VALUES (0, 'later', 100, 1)"


def create(file: Path, sales: int, dice: Random) -> None:
    customers, items = range(1, 2 + sales // 5), range(1, 2 + sales // 50)
    with closing(sqlite3.connect(file)) as db:
        db.executescript(SCHEMA)
        db.executemany(
            "INSERT INTO customer VALUES (?1, 'c' || ?1 || '@example.org', ?2, 0)",
            ((n, dice.randbytes(20).hex()) for n in customers),
        )
        db.executemany(
            "INSERT INTO item VALUES (?1, ?2, 100 + ?1 % 900, 1000000)",
            ((n, dice.randbytes(30).hex()) for n in items),
        )
        db.executemany(
            "INSERT INTO sale VALUES (NULL, ?1, ?2, 100 + ?2 % 900, '2026-01-01 12:00:00')",
            ((dice.choice(customers), dice.choice(items)) for _ in range(sales)),
        )
        db.executescript(AFTER_THE_ROWS)


def time_sqlite(shop: Path, folder: Path, name: str) -> float:
    """Times sqlite3 with its default settings. Like a revert, it runs no triggers."""
    mistake, repair = MISTAKES[name]
    command = ["sqlite3", "-bail", str(shutil.copy(shop, folder / "plain.db"))]
    subprocess.check_output([*command, mistake, "DROP TRIGGER spend"])
    start = time.monotonic()
    subprocess.check_output([*command, f"ATTACH '{shop}' AS old", repair])
    return time.monotonic() - start


def is_restored(file: Path, shop: Path) -> bool:
    with opened(file) as db, opened(shop) as old:
        for table in ("customer", "item", "sale"):
            rows = f"SELECT * FROM {table} WHERE id > 0 ORDER BY id"
            if any(a != b for a, b in zip_longest(db.execute(rows), old.execute(rows))):
                return False
        checks = "SELECT * FROM pragma_integrity_check, (SELECT title FROM item WHERE id = 0)"
        return db.execute(checks).fetchall() == [("ok", "later")]


def measure(programs: Path, shop: Path, folder: Path, name: str, memory: str) -> float | None:
    """Prints one round, and returns its ratio if the rows are back."""
    flags = [] if memory == "default" else ["-memory-max", memory]
    # With foreign keys, the DELETE itself needs more than 64M.
    with running(programs, folder, "-fk=false", *flags) as node:
        node.must("restore", "--yes", shop)
        node.forget_peak_memory()
        node.must("-t", "20m", "execute", MISTAKES[name][0])
        entry, mistake_peak = node.newest_entry(), node.figure("status", "VmHWM")
        node.must("execute", LATER_WRITE)
        plain = time_sqlite(shop, folder, name)
        node.forget_peak_memory()
        written, used = node.figure("io", "wchar"), node.processor_seconds()
        start = time.monotonic()
        done = node.run("revert", entry, "--yes")
        seconds = time.monotonic() - start
        if done.returncode:
            print(f"  FAILED with status {done.returncode}: {done.stdout[-400:].strip()}")
            return None
        print(
            f"  revert {seconds:.2f} s, sqlite3 {plain:.2f} s, ratio {seconds / plain:.2f};"
            f" server: {(node.figure('io', 'wchar') - written) / 1e6:.0f} MB of write calls,"
            f" {node.processor_seconds() - used:.2f} processor seconds,"
            f" peak {node.figure('status', 'VmHWM') >> 10} MiB (mistake: {mistake_peak >> 10} MiB)"
        )
        node.must("backup", "-o", "reverted.db")
    if not is_restored(folder / "reverted.db", shop):
        print("  WRONG: the reverted database differs from the old one")
        return None
    return seconds / plain


def compare(programs: Path, shop: Path, name: str, memory: str, rounds: int) -> bool:
    print(f"{MISTAKES[name][0]}, memory {memory}:")
    ratios = []
    for _ in range(rounds):
        with TemporaryDirectory() as folder:
            if (ratio := measure(programs, shop, Path(folder), name, memory)) is None:
                return False
            ratios.append(ratio)
    print(f"  median ratio {median(ratios):.2f}")
    return True
