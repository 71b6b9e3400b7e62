"""Functions and collations that a program registers, although the server cannot call them."""

from __future__ import annotations

import sqlite3

from relay import RelayTest


class Callbacks(RelayTest):
    def assert_refused(self, name: str, *statements: str) -> None:
        for sql in statements:
            with self.subTest(sql), self.assertRaisesRegex(sqlite3.NotSupportedError, name):
                self.db.execute(sql)

    def create_indirect_uses(self, function: str) -> list[str]:
        self.db.executescript(f"""
            CREATE VIEW v AS SELECT {function}(a) FROM t;
            CREATE TABLE d (a, b DEFAULT ({function}('A')));
            CREATE TABLE logged (a);
            CREATE TRIGGER r AFTER INSERT ON logged
                BEGIN INSERT INTO t VALUES ({function}(new.a)); END""")
        return ["SELECT * FROM v", "INSERT INTO d (a) VALUES (1)", "INSERT INTO logged VALUES (1)"]

    def test_a_new_name_fails_only_where_it_is_used(self) -> None:
        self.db.create_function("Twice", 1, lambda a: 2 * a)
        self.db.create_aggregate("product", 1, object)
        self.db.create_window_function("moving", 1, object)
        self.db.create_collation("reverse", lambda a, b: 0)
        self.assert_refused("twice", "SELECT twice(1)", *self.create_indirect_uses("twice"))
        self.assert_refused("product", "SELECT product(a) FROM t")
        self.assert_refused("moving", "SELECT moving(a) OVER () FROM t")
        self.assert_refused("reverse", "SELECT a FROM t ORDER BY a COLLATE reverse")
        self.assertRaises(sqlite3.OperationalError, self.db.execute, "SELECT other(1)")
        self.assertEqual(self.db.execute("SELECT 'twice(1)'").fetchall(), [("twice(1)",)])
        self.assertNotIn(b"EXPLAIN", self.relay.sent)

    def test_the_function_of_the_server_never_runs_instead(self) -> None:
        indirect = self.create_indirect_uses("lower")
        self.db.executescript("""CREATE TABLE c (a CHECK (lower(a) = a));
            CREATE TABLE g (a, b AS (lower(a)))""")
        self.db.create_function("LOWER", 1, str.lower)
        self.assert_refused("lower", 'SELECT "Lower"(1)', "SELECT b FROM g", *indirect)
        self.assert_refused("lower", "INSERT INTO c VALUES (1)", "CREATE INDEX i ON t (lower(a))")
        self.assertFalse(self.db.in_transaction)
        with self.db:
            self.db.execute("INSERT INTO d VALUES (?, upper('lower(1)'))", [1])
            self.db.executemany("INSERT INTO t VALUES (?)", [[1], [2]])
            self.assert_refused("lower", "UPDATE t SET a = lower('A')")
        self.assertEqual(self.committed("SELECT b FROM d"), ["LOWER(1)"])
        self.assertEqual(self.committed(), [1, 2])

    def test_the_actions_of_foreign_keys_are_checked(self) -> None:
        self.db.executescript("""PRAGMA foreign_keys = ON;
            CREATE TABLE p (a PRIMARY KEY); CREATE TABLE q (a INTEGER PRIMARY KEY);
            CREATE TABLE c (a PRIMARY KEY REFERENCES P ON DELETE CASCADE);
            CREATE TABLE g (a REFERENCES c ON DELETE CASCADE);
            CREATE TABLE u (a REFERENCES q ON UPDATE CASCADE, b AS (lower(a)) STORED);
            CREATE TABLE s (a PRIMARY KEY);
            CREATE TABLE d (a DEFAULT (lower('A')) REFERENCES s ON DELETE SET DEFAULT);
            CREATE TABLE tree (a PRIMARY KEY, b REFERENCES tree ON DELETE CASCADE);
            CREATE TRIGGER r AFTER DELETE ON g BEGIN INSERT INTO t VALUES (lower('A')); END;
            INSERT INTO p VALUES (1); INSERT INTO c VALUES (1); INSERT INTO g VALUES (1)""")
        self.db.create_function("lower", 1, str.lower)
        self.db.isolation_level = None
        self.assert_refused("lower", "DELETE FROM p", "DELETE FROM p WHERE a = 1")
        self.assert_refused("lower", "REPLACE INTO p VALUES (1)", "UPDATE q SET a = 2")
        self.assert_refused("lower", "DROP TABLE p", "DELETE FROM s")
        self.db.executescript("""INSERT INTO p VALUES (2); DELETE FROM tree;
            PRAGMA foreign_keys = OFF; DELETE FROM p""")
        self.assertEqual(self.committed(), [])

    def test_a_script_stops_at_the_first_use(self) -> None:
        self.db.create_function("lower", -1, str.lower)
        script = """INSERT INTO t VALUES (1); CREATE VIEW v AS SELECT lower('A');
            INSERT INTO t SELECT * FROM v; INSERT INTO t VALUES (2)"""
        self.assertRaises(sqlite3.NotSupportedError, self.db.executescript, script)
        self.assertEqual(self.committed(), [1])

    def test_operators(self) -> None:
        self.db.executescript("""CREATE TABLE w (a TEXT PRIMARY KEY); PRAGMA case_sensitive_like=1;
            CREATE VIEW v AS SELECT a FROM w WHERE a GLOB 'a*'""")
        for name in ("regexp", "like", "->>"):
            self.db.create_function(name, 2, lambda a, b: 1)
        self.assert_refused("regexp", "SELECT a REGEXP 'a' FROM t")
        self.assert_refused("like", "SELECT a LIKE 'a' FROM t", "SELECT a FROM w WHERE a LIKE 'a%'")
        self.assert_refused("->>", "SELECT a ->> 'a' FROM t")
        self.db.create_function("glob", 2, lambda a, b: 1)
        self.assert_refused("glob", "SELECT * FROM v")

    def test_aggregates_and_collations_of_the_server(self) -> None:
        self.db.execute("CREATE TABLE n (a COLLATE NOCASE)")
        sums = ["SELECT sum(a) FROM t", "SELECT sum(a) OVER () FROM t"]
        comparisons = ["SELECT a FROM n ORDER BY a DESC", "SELECT a FROM n WHERE a = 'a'"]
        self.db.create_window_function("sum", 1, object)
        self.db.create_collation("nocase", lambda a, b: 0)
        self.assert_refused("sum", *sums)
        self.assert_refused("nocase", *comparisons)
        self.db.create_window_function("sum", 1, None)
        self.db.create_collation("nocase", None)
        rows = [self.db.execute(sql).fetchall() for sql in sums + comparisons]
        self.assertEqual(rows, [[(None,)], [], [], []])

    def test_none_removes_a_function(self) -> None:
        self.db.create_function("lower", 1, str.lower)
        self.db.create_function("lower", 1, None)
        self.assertEqual(self.db.execute("SELECT lower('A')").fetchall(), [("a",)])

    def test_another_number_of_arguments_is_another_function(self) -> None:
        self.db.create_function("lower", 2, lambda text, locale: text)
        self.assertEqual(self.db.execute("SELECT lower('A')").fetchall(), [("a",)])
        self.assert_refused("lower", "SELECT lower('A', 'tr')")

    def test_no_function_of_the_server_escapes_the_check(self) -> None:
        for name, _, kind, _, count, _ in self.db.execute("PRAGMA function_list").fetchall():
            arguments = ", ".join(["a"] * (count if count >= 0 else 3))
            sql = f'SELECT "{name}"({arguments}) {"OVER ()" if kind == "w" else ""} FROM t'
            db = self.connect()
            with self.subTest(sql), self.assertRaises(sqlite3.NotSupportedError):
                db.create_function(name, -1, print)
                db.execute(sql)
            db.close()
