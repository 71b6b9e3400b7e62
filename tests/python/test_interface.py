"""The same calls give the same results as with `sqlite3`."""

from __future__ import annotations

import datetime
import decimal
import enum
import importlib
import math
import sqlite3
import sys
import unittest
import weakref
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any, Callable, Union

import quorlite
from support import ROOT, NodeTest

# SQL, SQL with its parameters, or a function of the connection.
Call = Union[str, tuple[str, Any], Callable[[Any], Any]]

INSERT = "INSERT INTO t VALUES (?)"


class Colour(enum.IntEnum):
    RED = 1


def outcome(db: Any, call: Call) -> str:
    """Describes a call's visible effects as text, which distinguishes 1/1.0 and 0.0/-0.0."""
    try:
        if isinstance(call, str):
            call = (call, ())
        seen = db.execute(*call) if isinstance(call, tuple) else call(db)
        if hasattr(seen, "fetchall"):
            seen = (seen.fetchall(), seen.description, seen.rowcount, seen.lastrowid)
    except Exception as error:
        seen = type(error)
    return repr((seen, db.in_transaction))


class LikeSqlite(NodeTest):
    def compare(self, *calls: Call, **keywords: Any) -> None:
        ours = self.connect(**keywords)
        with closing(sqlite3.connect(":memory:", **keywords)) as plain:
            for place, call in enumerate(("CREATE TABLE t (a UNIQUE)", *calls, "SELECT * FROM t")):
                self.assertEqual(
                    outcome(ours, call), outcome(plain, call), f"{place}: {call!r:.99}"
                )
        ours.close()

    def test_values(self) -> None:
        values: list[object] = [None, True, Colour.RED, 2**63 - 1, -(2**63), 2**63, object()]
        values += [1.0, -0.0, 0.1 + 0.2, 5e-324, 1e22, sys.float_info.max]
        values += [math.inf, -math.inf, math.nan]
        values += ["", "a\0b", '\n"\\', "\u2028\x85\U0001f600", "\ufffd", "\u20ac" * 70_000]
        values += [b"", b"\0", b"ab", bytearray(b"abc"), memoryview(bytes(range(256)))]
        self.compare(*[("SELECT ?1, typeof(?1)", [value]) for value in values])

    def test_text_that_is_not_utf_8(self) -> None:
        query = "SELECT 1, CAST(x'61ff' AS TEXT), 'b'"
        self.compare(
            query,
            lambda db: setattr(db, "text_factory", bytes),
            query,
            "INSERT INTO t VALUES ('a'), (CAST(x'ff' AS TEXT))",
            lambda db: db.execute("UPDATE t SET a = a RETURNING 1, a").fetchall(),
        )

    def test_parameters(self) -> None:
        self.compare(
            ("SELECT :a, @b, $c, :a, ':d' /* ? */, 1 AS [?], 2 AS a$b", dict(a=1, b=2, c=3, e=4)),
            ("SELECT ?3, ?, ?1", (1, 2, 3, 4)),
            ("SELECT :\u00e4", {"\u00e4": 1}),
            ("SELECT :a", {}),
            ("SELECT ?", {"a": 1}),
            ("SELECT ?", (1, 2)),
            ("SELECT ?99999999999", ()),
            "SELECT ?",
            "SELECT 1; SELECT 2",
            "SELECT ';'; -- ;",
            "SELECT '\0'",
            "SELECT '\ud800'",
        )

    def test_adapters_and_converters(self) -> None:
        quorlite.register_adapter(datetime.timedelta, lambda time: time.total_seconds())
        quorlite.register_converter("price", lambda text: decimal.Decimal(text.decode()))
        self.compare(
            "CREATE TABLE u (a PRICE(5, 2))",
            ("INSERT INTO u VALUES (?), (1.25), (NULL), ('')", [datetime.timedelta(1)]),
            'SELECT a, 7 AS "b [price]", 8 AS "c [other]" FROM u',
            detect_types=quorlite.PARSE_DECLTYPES | quorlite.PARSE_COLNAMES,
        )

    def transactions(self, **keywords: Any) -> None:
        self.node.empty()
        self.compare(
            "INSERT INTO missing VALUES (1)",
            (INSERT, [1]),
            lambda db: db.commit(),
            (INSERT, [1]),
            "UPDATE t SET a = 2",
            lambda db: db.rollback(),
            "WITH n(a) AS (VALUES (3)) INSERT INTO t SELECT a FROM n",
            "BEGIN",
            "SAVEPOINT s",
            "DELETE FROM t",
            "ROLLBACK TO s",
            "RELEASE s",
            "INSERT OR ROLLBACK INTO t VALUES (3)",
            "ROLLBACK",
            "COMMIT",
            lambda db: db.total_changes,
            **keywords,
        )

    def test_legacy_transaction_control(self) -> None:
        self.transactions()
        self.transactions(isolation_level=None)
        self.transactions(isolation_level="immediate")

    @unittest.skipIf(sys.version_info < (3, 12), "this sqlite3 lacks it")
    def test_autocommit(self) -> None:
        self.transactions(autocommit=True)
        self.transactions(autocommit=False)

    def test_foreign_keys_are_off_and_a_refused_commit_keeps_its_transaction(self) -> None:
        self.compare(
            "PRAGMA foreign_keys",
            "PRAGMA foreign_keys = ON",
            "CREATE TABLE child (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED)",
            "INSERT INTO child VALUES (1)",
            lambda db: db.commit(),
            (INSERT, [1]),
            lambda db: db.commit(),
        )

    def test_executemany(self) -> None:
        def successors(db: Any) -> Iterator[Any]:
            for _ in range(3):
                yield db.execute("SELECT max(a) + 1 FROM t").fetchone()

        self.compare(
            lambda db: db.executemany(INSERT, []),
            lambda db: db.executemany(INSERT, ([n] for n in range(1100))),
            lambda db: db.executemany(INSERT, [[-1], [0], [-2]]),
            lambda db: db.executemany(INSERT, [[-3], [], [-4]]),
            lambda db: db.executemany(INSERT, successors(db)),
            lambda db: db.executemany("SELECT ?", [[1]]),
        )

    def test_executemany_leaves_the_rest_in_its_iterator(self) -> None:
        def skip_duplicates(db: Any) -> object:
            rows = iter([[1], [1], [2], [2], [3], [4]])
            for _ in range(2):
                with suppress(sqlite3.IntegrityError):
                    db.executemany(INSERT, (row for row in rows))
            return list(rows)

        self.compare(skip_duplicates)

    def test_executemany_resumes_after_rows_that_it_has_read_ahead(self) -> None:
        def skip_duplicates(db: Any) -> None:
            rows = ([1 if number % 450 == 0 else number] for number in range(1, 2500))
            for _ in range(6):
                with suppress(sqlite3.IntegrityError):
                    db.executemany(INSERT, rows)
            db.commit()

        self.compare(skip_duplicates)

    def test_a_transaction_cannot_continue_without_rows_that_were_read_ahead(self) -> None:
        self.db.execute("CREATE TABLE t (a UNIQUE)")
        with self.assertRaises(sqlite3.IntegrityError):
            self.db.executemany(INSERT, ([number % 200] for number in range(300)))
        with self.assertRaisesRegex(sqlite3.ProgrammingError, "99 further rows"):
            self.db.commit()
        self.db.rollback()
        self.assertEqual(self.db.execute("SELECT count(*) FROM t").fetchall(), [(0,)])

    def test_counters_start_at_0(self) -> None:
        counters = "last_insert_rowid(), changes(), total_changes()"
        self.db.executescript("CREATE TABLE other (a); INSERT INTO other VALUES (1)")
        self.compare(f"SELECT {counters}", "INSERT INTO t VALUES (last_insert_rowid() + changes())")

    def test_any_thread_may_read_total_changes(self) -> None:
        def read(db: Any) -> int:
            with ThreadPoolExecutor() as pool:
                return pool.submit(lambda: int(db.total_changes)).result()

        self.compare(
            "CREATE TRIGGER r AFTER DELETE ON t BEGIN INSERT INTO t VALUES (-old.a); END",
            *(read, "INSERT OR FAIL INTO t VALUES (1), (2), (2)", read),
            *((INSERT, [3]), "DELETE FROM t WHERE a = 1", read, "ROLLBACK", read),
        )

    def test_executescript(self) -> None:
        script = """CREATE TRIGGER x AFTER INSERT ON t WHEN new.a = ';' BEGIN
            INSERT INTO t VALUES (CASE WHEN 1 THEN 5 END); SELECT 1; END;; -- it's done;
            BEGIN; INSERT INTO t VALUES (';'), (?); nonsense; COMMIT"""
        self.compare((INSERT, [1]), lambda db: db.executescript(script))

    @unittest.skipIf(sys.version_info < (3, 11), "this sqlite3 lacks them")
    def test_limits(self) -> None:
        def lower(db: Any) -> None:
            db.setlimit(quorlite.SQLITE_LIMIT_SQL_LENGTH, 50)
            db.setlimit(quorlite.SQLITE_LIMIT_VARIABLE_NUMBER, 1)

        self.compare(lower, "SELECT 1".ljust(51), ("SELECT ?", [1]), ("SELECT ?, ?", [1, 2]))

    def test_the_most_parameters(self) -> None:
        db = self.connect()
        count = db.getlimit(quorlite.SQLITE_LIMIT_VARIABLE_NUMBER)
        self.assertEqual(count, 250_000)
        db.execute("CREATE TABLE t (a)")
        insert = "INSERT INTO t VALUES " + ",".join(["(?)"] * count)
        self.assertEqual(db.execute(insert, range(count)).rowcount, count)
        with self.assertRaisesRegex(sqlite3.OperationalError, "too many SQL variables"):
            db.execute(insert + ",(?)", range(count + 1))

    @unittest.skipIf(sys.version_info < (3, 11), "this sqlite3 counts their rows wrongly")
    def test_comments_and_blank_statements(self) -> None:
        self.compare("", "-- nothing", "/* first */ INSERT INTO t VALUES (1)")

    def test_rows(self) -> None:
        def look(db: Any) -> object:
            db.row_factory = sqlite3.Row
            row, same = db.execute("SELECT 1 AS a, 2 AS B UNION ALL SELECT 1, 2")
            db.row_factory = None
            self.assertIsInstance(row, sqlite3.Row)
            self.assertIsInstance(row, Sequence)
            self.assertEqual((row != same, row != (1, 2)), (False, True))
            return dict(row), row["A"], row[-1], row[:1], len(row), len({row, same}), row == (1, 2)

        self.compare(look, lambda db: db.execute("VALUES (1), (2), (3)").fetchmany(2))

    def test_iterdump(self) -> None:
        def dump(db: Any) -> list[str]:
            return list(db.iterdump())

        # An emptied database may still have sqlite_sequence, so both get it.
        counted = "CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT)"
        self.compare(counted, "INSERT INTO t VALUES (1), ('it''s'), (x'00')", dump, "COMMIT", dump)


class Differences(NodeTest):
    def test_callbacks_are_refused_by_name(self) -> None:
        with self.assertRaisesRegex(sqlite3.NotSupportedError, "set_authorizer"):
            self.db.set_authorizer(lambda *_: sqlite3.SQLITE_DENY)
        self.db.set_trace_callback(None)

    def test_reading_total_changes_takes_no_snapshot(self) -> None:
        self.db.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1); BEGIN")
        self.assertEqual(self.db.total_changes, 1)
        self.connect().executescript("INSERT INTO t VALUES (2)")
        self.assertEqual(self.db.execute("DELETE FROM t").rowcount, 2)

    def test_autocommit_false_works_in_every_python(self) -> None:
        db = self.connect(autocommit=False)
        for end in (db.rollback, db.commit):
            db.executescript("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
            end()
            self.assertTrue(db.in_transaction)
        self.assertEqual(self.committed(), [1])

    def test_a_dump_is_one_snapshot(self) -> None:
        self.db.executescript("CREATE TABLE s (a); CREATE TABLE t (a)")
        for line in self.db.iterdump():
            self.assertNotIn("INSERT", line)
            if "TABLE s" in line:
                self.db.executescript("INSERT INTO t VALUES (1)")
        self.assertEqual(self.committed(), [1])

    @unittest.skipUnless((3, 10) <= sys.version_info < (3, 14), "this sqlite3 has no such name")
    def test_the_warning_about_an_outdated_name_blames_the_caller(self) -> None:
        with self.assertWarns(DeprecationWarning) as caught:
            getattr(quorlite, "OptimizedUnicode" if sys.version_info < (3, 12) else "version")
        self.assertEqual(caught.filename, __file__)

    def test_dbapi2(self) -> None:
        self.assertIs(importlib.import_module("quorlite.dbapi2").connect, quorlite.connect)

    def test_versions(self) -> None:
        (version,) = self.committed("SELECT sqlite_version()")
        self.assertLessEqual(quorlite.sqlite_version_info, tuple(map(int, version.split("."))))
        lines = (ROOT / "Cargo.toml").read_text().splitlines()
        release = next(line for line in lines if line.startswith("version"))
        self.assertIn(release, (ROOT / "src/python/pyproject.toml").read_text())


class BaseClass(NodeTest):
    def test_no_call_reaches_a_local_database(self) -> None:
        db: Any = self.db
        self.assertIsInstance(db, sqlite3.Connection)
        inherited = vars(sqlite3.Connection).keys() - vars(quorlite.Connection).keys()
        self.assertEqual([name for name in inherited if not name.startswith("_")], [])
        with closing(sqlite3.connect(":memory:")) as local:
            self.assertRaises(sqlite3.ProgrammingError, local.backup, db)
        self.assertRaises(sqlite3.ProgrammingError, sqlite3.Cursor(db).execute, "SELECT 1")
        self.assertRaises(sqlite3.NotSupportedError, db.backup, db)
        self.assertRaises(TypeError, quorlite.connect, self.node.url, factory=sqlite3.Connection)

    def test_it_keeps_no_connection_alive(self) -> None:
        self.assertIsNone(weakref.ref(quorlite.Connection.__new__(quorlite.Connection))())
