"""Tests Python clients against three nodes. `Driver` has the tests common to DB-API drivers."""

import contextlib
import functools
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import libsql
import sqlalchemy
import turso_serverless
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import orm

from cluster import TOKEN, Cluster, eventually, fetch, reserve_ports

Case = TypeVar("Case")

# The drivers have no common exception class, so the tests match the message.
LOST = "transaction is lost|transaction was rolled back"
TIMED_OUT = "-tx-blocking-idle-timeout"

cluster: Cluster


def setUpModule() -> None:
    global cluster
    # No test depends on this timing: each commits only after a competing write has returned.
    cluster = unittest.enterModuleContext(Cluster(["-tx-blocking-idle-timeout", "300ms"]))


def on_empty_cluster(test: Callable[[Case], None]) -> Callable[[Case], None]:
    @functools.wraps(test)
    def run(case: Case) -> None:
        cluster.run(lambda: test(case))

    return run


class Driver:
    module: Any

    def connect(self, url: str = "", token: str = TOKEN) -> Any:
        return self.module.connect(url or cluster.follower, auth_token=token)

    def with_table(self, url: str = "") -> Any:
        db = self.connect(url)
        db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, v UNIQUE)")
        return db

    def stored(self) -> list[object]:
        return [v for (v,) in self.connect().execute("SELECT v FROM t ORDER BY id").fetchall()]

    def rival_writes(self) -> None:
        rival = self.connect(cluster.leader)
        rival.execute("INSERT INTO t(v) VALUES ('rival')")
        rival.commit()

    @on_empty_cluster
    def test_values_of_every_type(self) -> None:
        db = self.with_table()
        values = [None, -7, 0.1, 1e300, "", "a'\"\\\n\0\u00e9\U0001f600", b"", b"\0", b"\xff\0"]
        values += [bytes(range(256)) * 400]
        db.executemany("INSERT INTO t(v) VALUES (?)", [(value,) for value in values])
        db.execute("INSERT INTO t(v) VALUES (9223372036854775807), (-9223372036854775808), (2.0)")
        db.commit()
        values += [2**63 - 1, -(2**63), 2.0]
        self.assertEqual([(type(v), v) for v in self.stored()], [(type(v), v) for v in values])

    @on_empty_cluster
    def test_text_with_the_line_separators_of_unicode(self) -> None:
        text = "a\u0085b\u2028c\u2029d"
        self.assertEqual(self.connect().execute("SELECT ?", (text,)).fetchall(), [(text,)])

    @on_empty_cluster
    def test_others_see_only_what_is_committed(self) -> None:
        db = self.with_table(cluster.leader)
        db.execute("INSERT INTO t(v) VALUES ('kept')")
        self.assertEqual(db.execute("SELECT v FROM t").fetchall(), [("kept",)])
        self.assertEqual(self.stored(), [])
        db.commit()
        db.execute("DELETE FROM t")
        db.rollback()
        self.assertEqual(self.stored(), ["kept"])

    @on_empty_cluster
    def test_savepoints(self) -> None:
        db = self.with_table()
        db.execute("INSERT INTO t(v) VALUES ('before')")
        db.execute("SAVEPOINT inner")
        db.execute("INSERT INTO t(v) VALUES ('inside')")
        db.execute("ROLLBACK TO inner")
        db.execute("INSERT INTO t(v) VALUES ('after')")
        db.commit()
        self.assertEqual(self.stored(), ["before", "after"])

    @on_empty_cluster
    def test_a_constraint_fails_only_its_statement(self) -> None:
        db = self.with_table()
        db.execute("INSERT INTO t(v) VALUES (1)")
        with self.assertRaisesRegex(Exception, "UNIQUE constraint failed: t.v"):
            db.execute("INSERT INTO t(v) VALUES (2), (1)")
        db.commit()
        self.assertEqual(self.stored(), [1])

    @on_empty_cluster
    def test_foreign_keys_are_on(self) -> None:
        db = self.connect()
        db.executescript(
            """CREATE TABLE parent (id INTEGER PRIMARY KEY);
            CREATE TABLE t (id INTEGER PRIMARY KEY, v REFERENCES parent ON DELETE CASCADE);
            INSERT INTO parent VALUES (1), (2); INSERT INTO t(v) VALUES (1), (2);"""
        )
        with self.assertRaisesRegex(Exception, "FOREIGN KEY constraint failed"):
            db.execute("INSERT INTO t(v) VALUES (3)")
        db.execute("DELETE FROM parent WHERE id = 1")
        db.commit()
        self.assertEqual(self.stored(), [2])

    @on_empty_cluster
    def test_returning_and_the_last_rowid(self) -> None:
        db = self.with_table()
        self.assertEqual(db.execute("INSERT INTO t VALUES (41, 'a')").lastrowid, 41)
        rows = db.execute("INSERT INTO t(v) VALUES ('b') RETURNING id, v").fetchall()
        self.assertEqual(rows, [(42, "b")])
        db.commit()
        self.assertEqual(self.stored(), ["a", "b"])

    @on_empty_cluster
    def test_a_wrong_token_is_refused(self) -> None:
        with self.assertRaisesRegex(Exception, "401"):
            self.connect(token="wrong").execute("SELECT 1").fetchall()

    @on_empty_cluster
    def test_commit_fails_after_a_time_out(self) -> None:
        db = self.with_table()
        db.execute("INSERT INTO t(v) VALUES ('lost')")
        self.rival_writes()
        for _ in range(2):
            with self.assertRaisesRegex(Exception, TIMED_OUT):
                db.execute("INSERT INTO t(v) VALUES ('later')")
        with self.assertRaisesRegex(Exception, TIMED_OUT):
            db.commit()
        self.assertEqual(self.stored(), ["rival"])

    @on_empty_cluster
    def test_a_retry_after_a_failed_commit_is_a_transaction(self) -> None:
        db = self.with_table()
        db.execute("INSERT INTO t(v) VALUES ('lost')")
        self.rival_writes()
        with self.assertRaisesRegex(Exception, TIMED_OUT):
            db.commit()
        with contextlib.suppress(Exception):
            db.execute("INSERT INTO t(v) VALUES ('not committed')")
        db.rollback()
        db.execute("INSERT INTO t(v) VALUES ('again')")
        db.commit()
        self.assertEqual(self.stored(), ["rival", "again"])

    @on_empty_cluster
    def test_a_failover_loses_the_transaction_and_keeps_the_idle_session(self) -> None:
        idle = self.with_table()
        idle.execute("INSERT INTO t VALUES (7, 'before')")
        idle.commit()
        reading, db = self.connect(), self.connect()
        reading.execute("BEGIN")
        reading.execute("SELECT * FROM t").fetchall()
        db.execute("INSERT INTO t(v) VALUES ('lost')")
        cluster.kill_leader()
        with self.assertRaisesRegex(Exception, LOST):
            db.commit()
        # A program that swallows an error must not commit the rest of its transaction.
        with self.assertRaisesRegex(Exception, LOST):
            reading.execute("INSERT INTO t(v) VALUES ('first half')")
        with contextlib.suppress(Exception):
            reading.execute("INSERT INTO t(v) VALUES ('second half')")
        with self.assertRaisesRegex(Exception, LOST):
            reading.commit()
        for connection in (db, reading):
            connection.rollback()
        db.execute("INSERT INTO t(v) VALUES ('again')")
        db.commit()
        idle.execute("INSERT INTO t(v) VALUES ('idle')")
        idle.commit()
        self.assertEqual(self.stored(), ["before", "again", "idle"])


class Libsql(Driver, unittest.TestCase):
    module = libsql


class TursoServerless(Driver, unittest.TestCase):
    module = turso_serverless


class Idle(unittest.TestCase):
    def test_only_a_transaction_expires(self) -> None:
        with Cluster(["-tx-idle-timeout", "100ms"]) as hasty:
            hasty.run(lambda: self.outwait(hasty))

    def outwait(self, hasty: Cluster) -> None:
        drivers = (libsql, turso_serverless)
        idle = [driver.connect(hasty.follower, auth_token=TOKEN) for driver in drivers]
        for db in idle:
            self.assertEqual(db.execute("SELECT 1").fetchall(), [(1,)])
        writer = turso_serverless.connect(hasty.follower, auth_token=TOKEN)
        writer.execute("BEGIN IMMEDIATE")

        def has_expired() -> bool | None:
            status = json.loads(fetch(f"{hasty.leader}/status?key=sessions"))
            return status["writer"] is None or None

        eventually(has_expired)
        with self.assertRaisesRegex(Exception, LOST):
            writer.commit()
        for db in idle:
            self.assertEqual(db.execute("SELECT 2").fetchall(), [(2,)])


class Base(orm.DeclarativeBase):
    pass


class Author(Base):
    __tablename__ = "authors"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    name: orm.Mapped[str] = orm.mapped_column(unique=True)
    books: orm.Mapped[list["Book"]] = orm.relationship(cascade="all, delete", passive_deletes=True)


class Book(Base):
    __tablename__ = "books"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    author: orm.Mapped[int] = orm.mapped_column(
        sqlalchemy.ForeignKey("authors.id", ondelete="CASCADE")
    )
    price: orm.Mapped[float]


def migrate(engine: sqlalchemy.Engine) -> list[list[tuple[object, ...]]]:
    """Fills the tables, lets Alembic copy the parents' table, and returns all rows."""
    with orm.Session(engine) as session, session.begin():
        session.add(Author(name="ann", books=[Book(price=1.5), Book(price=2.5)]))
        session.add(Author(name="bob", books=[Book(price=3.5)]))
    with engine.begin() as connection:
        operations = Operations(MigrationContext.configure(connection))
        operations.execute("PRAGMA foreign_keys=OFF")
        with operations.batch_alter_table("authors") as authors:
            authors.alter_column("name", type_=sqlalchemy.Text, server_default="unknown")
        operations.execute("INSERT INTO authors DEFAULT VALUES")
    with engine.connect() as connection:
        tables = Base.metadata.sorted_tables
        return [[tuple(row) for row in connection.execute(it.select())] for it in tables]


class SqlAlchemy(unittest.TestCase):
    def open(self, path: str = "") -> None:
        url = cluster.follower.replace("http", "sqlite+libsql") + path
        self.engine = sqlalchemy.create_engine(
            url, connect_args={"auth_token": TOKEN}, poolclass=sqlalchemy.QueuePool
        )
        Base.metadata.create_all(self.engine)
        self.session = orm.sessionmaker(self.engine)

    def stored(self, column: Any = Author.name) -> list[object]:
        with self.session() as session:
            return list(session.scalars(sqlalchemy.select(column).order_by(column)))

    @on_empty_cluster
    def test_relations_reflection_and_cascades(self) -> None:
        self.open()
        self.assertEqual(sqlalchemy.inspect(self.engine).get_table_names(), ["authors", "books"])
        with self.session.begin() as session:
            session.add(Author(name="ann", books=[Book(price=1.5), Book(price=2.5)]))
            session.add(Author(name="bob", books=[Book(price=3.5)]))
        with self.session.begin() as session:
            session.execute(sqlalchemy.delete(Author).where(Author.name == "bob"))
        self.assertEqual(self.stored(Book.price), [1.5, 2.5])

    @on_empty_cluster
    def test_alembic_changes_a_column_and_the_children_stay(self) -> None:
        self.open("/foreign-keys-off/")
        with tempfile.TemporaryDirectory() as folder:
            plain = sqlalchemy.create_engine(f"sqlite:///{folder}/app.db")
            Base.metadata.create_all(plain)
            local, ours = migrate(plain), migrate(self.engine)
            plain.dispose()
        print(f"\nAlembic, local file: {local}\nAlembic, Quorlite:   {ours}")
        self.assertEqual(ours, local)
        self.assertEqual(len(ours[1]), 3)

    @on_empty_cluster
    def test_rollback_and_savepoints(self) -> None:
        self.open()
        with self.session() as session:
            session.add(Author(name="dropped"))
            session.flush()
            session.rollback()
            session.add(Author(name="ann"))
            session.flush()
            with self.assertRaisesRegex(Exception, "UNIQUE"), session.begin_nested():
                session.add_all([Author(name="inside"), Author(name="ann")])
            session.commit()
        self.assertEqual(self.stored(), ["ann"])

    @on_empty_cluster
    def test_commit_fails_after_a_time_out(self) -> None:
        self.open()
        with self.assertRaisesRegex(Exception, TIMED_OUT), self.session.begin() as session:
            session.add(Author(name="lost"))
            session.flush()
            with self.session.begin() as rival:
                rival.add(Author(name="rival"))
        self.assertEqual(self.stored(), ["rival"])

    @on_empty_cluster
    def test_commit_fails_after_a_failover_and_the_pool_goes_on(self) -> None:
        self.open()
        with self.assertRaisesRegex(Exception, LOST), self.session.begin() as session:
            session.add(Author(name="lost"))
            session.flush()
            cluster.kill_leader()
        with self.session.begin() as session:
            session.add(Author(name="again"))
        self.assertEqual(self.stored(), ["again"])


class Guide(unittest.TestCase):
    @on_empty_cluster
    def test_the_programs_of_the_page_applications_run_as_printed(self) -> None:
        page = subprocess.check_output([os.environ["QUORLITED"], "help", "applications"], text=True)
        (table,) = re.findall(r"^\$ quorlite execute '(.*)'$", page, re.MULTILINE)
        fetch(f"{cluster.leader}/db/execute", [table])
        runners = {"js": ["node", "--input-type=module"], "python": [sys.executable]}
        printed = ""
        for language, code in re.findall(r"\n```(js|python)\n(.*?)\n```", page, re.DOTALL):
            printed += subprocess.check_output(
                runners[language],
                input=code.replace("http://localhost:4001", cluster.follower),
                env={**os.environ, "TOKEN": TOKEN, "PYTHONPATH": os.environ["PYTHON_PACKAGE"]},
                text=True,
            )
        self.assertEqual(printed, "[(1, 'fiona')]\n")
        rows = fetch(f"{cluster.leader}/db/query?format=lines&q=SELECT+*+FROM+foo")
        self.assertEqual(rows, b"1\tfiona\n2\tdeclan\n")

    def test_the_program_with_tls_connects_by_address(self) -> None:
        server = os.environ["QUORLITED"]
        page = subprocess.check_output([server, "help", "applications"], text=True)
        (code,) = re.findall(r"```text\n(import \{ readFileSync.*?)```", page, re.DOTALL)
        reservation = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        http, raft = (f"127.0.0.1:{port}" for port in reserve_ports(reservation, 2))
        # The program's imports need a directory below the one that has node_modules.
        folder = Path(self.enterContext(tempfile.TemporaryDirectory(dir="."))).resolve()
        flags = ["-http-addr", http, "-raft-addr", raft, "-raft-adv-addr", raft]
        subprocess.run([server, "init", *flags, folder], check=True, capture_output=True)
        node = self.enterContext(subprocess.Popen([server, folder], stderr=subprocess.DEVNULL))
        self.addCleanup(node.kill)
        client = [Path(server).with_name("quorlite"), "ready", "--wait", "2m"]
        config = {**os.environ, "QUORLITE_CONFIG": str(folder / "client.conf")}
        subprocess.run(client, env=config, check=True, capture_output=True)
        password = (folder / "setup/admin.password").read_text().strip()
        printed = subprocess.check_output(
            ["node", "--input-type=module"],
            input='import { createClient } from "@libsql/client";\n'
            + code.replace("192.168.1.20:4001", http)
            + 'console.log((await client.execute("SELECT 7 AS n")).rows[0].n);',
            cwd=folder / "setup",
            env={**os.environ, "TOKEN": f"admin:{password}"},
            text=True,
        )
        self.assertEqual(printed, "7\n")
