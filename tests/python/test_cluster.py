"""Tests the driver against nodes that are killed or stalled."""

from __future__ import annotations

import os
import random
import socket
import sqlite3
import threading
import unittest
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest import mock

import quorlite
from support import DEADLINE_SECONDS, Cluster, eventually, shared_node

THREADS = 16
ACCOUNTS = 10

# The tables have no unique keys, so that a row that is written twice is detected.
TABLES = f"""CREATE TABLE transfers (name, payer, payee, amount);
    CREATE TABLE notes (name);
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance);
    INSERT INTO accounts SELECT value - 1, 0 FROM generate_series(1, {ACCOUNTS})"""

UNEXPLAINED = """SELECT id FROM accounts WHERE balance !=
    (SELECT total(amount) FROM transfers WHERE payee = accounts.id) -
    (SELECT total(amount) FROM transfers WHERE payer = accounts.id)"""


class Restart(unittest.TestCase):
    def test_only_an_open_transaction_is_lost(self) -> None:
        with Cluster() as node, closing(node.connect()) as idle, closing(node.connect()) as busy:
            idle.executescript("PRAGMA foreign_keys = ON; CREATE TABLE t (a)")
            busy.execute("INSERT INTO t VALUES (0)")
            node.kill_leader()
            idle.executescript("INSERT INTO t SELECT * FROM pragma_foreign_keys")
            self.assertRaises(quorlite.TransactionLost, busy.commit)
            self.assertRaises(quorlite.TransactionLost, busy.execute, "INSERT INTO t VALUES (0)")
            node.kill(0)
            busy.rollback()
            with self.assertRaisesRegex(sqlite3.OperationalError, node.addresses[0]):
                node.connect(timeout=0)
            node.start(0)
            self.assertEqual(busy.execute("SELECT * FROM t").fetchall(), [(1,)])

    def test_the_counters_of_an_idle_connection_survive(self) -> None:
        query = "SELECT last_insert_rowid(), changes(), total_changes()"
        with Cluster() as node, closing(node.connect()) as new, closing(node.connect()) as used:
            self.assertEqual(new.execute(query).fetchall(), [(0, 0, 0)])
            used.executescript("CREATE TABLE t (a); INSERT INTO t (rowid) VALUES (6), (7)")
            node.kill_leader()
            self.assertEqual(new.execute(query).fetchall(), [(0, 0, 0)])
            self.assertEqual(used.execute(query).fetchall(), [(7, 2, 2)])

    def test_a_silent_node_is_passed_over(self) -> None:
        address = shared_node().addresses[0]
        hasty = mock.patch("quorlite._http.SILENCE_SECONDS", 0.2)
        with hasty, socket.create_server(("127.0.0.1", 0)) as silent:
            url = f"127.0.0.1:{silent.getsockname()[1]},{address}"
            quorlite.connect(url, DEADLINE_SECONDS, failover_timeout=DEADLINE_SECONDS).close()


class Transfers(unittest.TestCase):
    def setUp(self) -> None:
        self.is_over = threading.Event()
        self.done: list[str] = []
        self.lost: list[str] = []
        self.notes: list[str] = []
        self.row_ids: dict[str, int | None] = {}

    def transfer(self, db: quorlite.Connection, name: str) -> None:
        payer, payee = random.sample(range(ACCOUNTS), 2)
        amount = random.randint(1, 99)
        try:
            with db:
                db.execute(
                    "INSERT INTO transfers VALUES (?, ?, ?, ?)", [name, payer, payee, amount]
                )
                for account, change in ((payer, -amount), (payee, amount)):
                    [[old]] = db.execute("SELECT balance FROM accounts WHERE id = ?", [account])
                    db.execute("REPLACE INTO accounts VALUES (?, ?)", [account, old + change])
            self.done.append(name)
        except quorlite.TransactionLost:
            self.lost.append(name)

    def write_notes(self, db: quorlite.Connection) -> None:
        """Writes outside a transaction in each way, none of which may raise."""
        names = [uuid.uuid4().hex for _ in range(6)]
        insert = "INSERT INTO notes VALUES (?)"
        db.isolation_level = None
        cursor = db.execute(insert, [names[0]])
        self.assertEqual(cursor.rowcount, 1)
        self.row_ids[names[0]] = cursor.lastrowid
        [[self.row_ids[names[1]]]] = db.execute(f"{insert} RETURNING rowid", [names[1]])
        self.assertEqual(db.executemany(insert, [[names[2]], [names[3]]]).rowcount, 2)
        db.executescript(f"""INSERT INTO notes VALUES ('{names[4]}');
            BEGIN; INSERT INTO notes VALUES ('{names[5]}'); COMMIT""")
        self.notes.extend(names)

    def keep_writing(self, cluster: Cluster, makes_transfers: bool) -> None:
        url = ",".join(random.sample(cluster.addresses, 3))
        with closing(quorlite.connect(url, failover_timeout=DEADLINE_SECONDS)) as db:
            db.execute("PRAGMA foreign_keys = ON")
            while not self.is_over.is_set():
                if makes_transfers:
                    self.transfer(db, uuid.uuid4().hex)
                else:
                    self.write_notes(db)
            self.assertEqual(db.execute("PRAGMA foreign_keys").fetchall(), [(1,)])

    def await_transfers(self) -> None:
        count = len(self.done) + THREADS
        eventually(lambda: len(self.done) >= count)

    def test_none_is_lost_doubled_or_half_done(self) -> None:
        kills = int(os.getenv("KILLS", "2"))
        copy = sqlite3.connect(":memory:")
        self.addCleanup(copy.close)
        with Cluster(3, flags=()) as cluster, closing(cluster.connect()) as db:
            db.executescript(TABLES)
            ask = quorlite._tickets.Tickets.outcome
            outcomes: list[str] = []

            def count_outcome(tickets: quorlite._tickets.Tickets, ticket: str) -> object:
                outcome = ask(tickets, ticket)
                outcomes.append(outcome["type"])
                return outcome

            counting = mock.patch.object(quorlite._tickets.Tickets, "outcome", count_outcome)
            with counting, ThreadPoolExecutor(THREADS) as pool:
                clients = [
                    pool.submit(self.keep_writing, cluster, n % 2 == 0) for n in range(THREADS)
                ]
                try:
                    for _ in range(kills):
                        self.await_transfers()
                        # A client ends early only by an error, such as OutcomeUnknown.
                        if any(client.done() for client in clients):
                            break
                        cluster.kill_leader()
                    self.await_transfers()
                finally:
                    self.is_over.set()
                    for client in clients:
                        client.result()
            db.backup(copy)
        names = [name for (name,) in copy.execute("SELECT name FROM transfers")]
        self.assertEqual(len(names), len(set(names)))
        self.assertEqual(set(names), set(self.done))
        notes = copy.execute("SELECT name, rowid FROM notes ORDER BY name").fetchall()
        self.assertEqual([name for name, _ in notes], sorted(self.notes))
        self.assertEqual(self.row_ids.items() - set(notes), set())
        self.assertEqual(copy.execute(UNEXPLAINED).fetchall(), [])
        print(
            f"{kills} kills: {len(self.done)} committed, {len(self.lost)} rolled back, "
            f"{len(notes)} rows outside transactions; lookups: {dict(Counter(outcomes))}"
        )
