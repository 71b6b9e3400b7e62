"""Tortoise ORM, Datasette and peewee give the same results through `redirect()` as with a file."""

from __future__ import annotations

import textwrap

from support import ProgramTest, eventually, fetch


class Libraries(ProgramTest):
    def compare(self, program: str) -> list[str]:
        """Runs a program that opens `app.db`, first on a file and then on the node."""
        program = textwrap.dedent(program)
        expected = self.run_program(program)
        for path in self.directory.glob("app.db*"):
            path.unlink()
        lines = self.run_program(f"quorlite.redirect('app.db', URL)\n{program}")
        self.assertEqual(lines, expected)
        return lines

    def test_tortoise(self) -> None:
        lines = self.compare("""
            import asyncio
            from tortoise import Tortoise, fields, models
            from tortoise.exceptions import IntegrityError
            from tortoise.transactions import in_transaction

            class Author(models.Model):
                name = fields.CharField(20, unique=True)
            class Book(models.Model):
                author = fields.ForeignKeyField("app.Author", related_name="books")
                year = fields.IntField()

            async def main():
                await Tortoise.init(db_url="sqlite://app.db", modules={"app": ["__main__"]})
                try:
                    await Tortoise.generate_schemas()
                    ann, bob = [await Author.create(name=name) for name in ("Ann", "Bob")]
                    await Book.bulk_create([Book(author=it, year=1) for it in (ann, ann, bob)])
                    print(await Book.filter(author=ann).update(year=2))
                    try:
                        async with in_transaction():
                            print(await Book.all().delete())
                            await Author.create(name="Ann")
                    except IntegrityError as error:
                        print(error)
                    print(await Author.filter(name="Bob").delete())
                    print(await Book.all().values_list("author__name", "year"))
                finally:
                    await Tortoise.close_connections()
            asyncio.run(main())
        """)
        self.assertEqual(lines[:2], ["2", "3"])
        self.assertEqual(self.committed("SELECT year FROM book"), [2, 2])

    def test_tortoise_recovers_from_a_lost_commit_as_the_manual_says(self) -> None:
        self.db.execute("CREATE TABLE t (a)")
        lines = self.run_program("""
            quorlite.redirect("app.db", URL)
            import asyncio, json
            from urllib.request import urlopen
            from tortoise import Tortoise, connections, models
            from tortoise.transactions import in_transaction

            class Unused(models.Model):
                pass

            async def write(value):
                async with in_transaction() as db:
                    print((await db.execute_query("INSERT INTO t VALUES (?)", [value]))[0])
                    for work in json.load(urlopen(f"{URL}/ps"))["work"]:
                        if value == 1 and work["blocks_writes"]:
                            urlopen(f"{URL}/kill?id={work['id']}", b"").close()

            async def main():
                await Tortoise.init(db_url="sqlite://app.db", modules={"app": ["__main__"]})
                try:
                    await write(1)
                except sqlite3.OperationalError:
                    await connections.get("default").close()
                    await write(2)
                finally:
                    await Tortoise.close_connections()
            asyncio.run(main())
        """)
        self.assertEqual((lines, self.committed()), (["1", "1"], [2]))

    def test_datasette(self) -> None:
        lines = self.compare("""
            import asyncio
            from datasette.app import Datasette

            sqlite3.connect("app.db").executescript('''
                CREATE TABLE kinds (id INTEGER PRIMARY KEY, name TEXT);
                CREATE TABLE t (id INTEGER PRIMARY KEY, kind REFERENCES kinds (id), data BLOB);
                INSERT INTO kinds VALUES (1, 'a'), (2, 'b');
                INSERT INTO t VALUES (1, 1, x'00ff'), (2, 2, NULL), (3, 2, 1.5)''')
            ENDLESS = "WITH n(a) AS (SELECT 1 UNION ALL SELECT a FROM n) SELECT max(a) FROM n"

            async def main():
                limits = {"sql_time_limit_ms": 100_000, "facet_time_limit_ms": 100_000}
                get = Datasette(["app.db"], settings=limits).client.get
                response = await get("/app.json", params={"sql": ENDLESS, "_timelimit": 100})
                print(response.status_code, response.json()["title"])
                for path in ("/", "/app", "/app/t", "/app/t/1", "/app?sql=SELECT+1"):
                    print((await get(path)).status_code)
                table = (await get("/app/t.json?_facet=kind&_sort_desc=id")).json()
                print(table["rows"], table["facet_results"])
                print((await get("/app/t.json?_shape=array&_labels=on&kind=2")).text)
                print((await get("/app/kinds.csv?_stream=on")).text)
            asyncio.run(main())
        """)
        self.assertEqual(lines[:6], ["400 SQL Interrupted", *["200"] * 5])
        eventually(lambda: "max(a)" not in str(fetch(f"{self.node.url}/ps")))

    def test_peewee(self) -> None:
        lines = self.compare("""
            from datetime import datetime, timedelta, timezone
            from peewee import *

            db = SqliteDatabase("app.db")
            class Event(db.Model):
                at, day, time = DateTimeField(), DateField(), TimeField()
                stamp, data = TimestampField(utc=True, default=86400), JSONField()
            db.create_tables([Event])
            last = datetime(2023, 12, 31, 23, 59, 59, 999999)
            for at in (last, datetime(2024, 2, 29, 1, 2, tzinfo=timezone(timedelta(hours=5)))):
                Event.create(at=at, day=at.date(), time=at.time(), data={"tags": [at.year, "a"]})

            units = ["year", "month", "day", "hour", "minute", "second"]
            parts = [getattr(Event.at, unit) for unit in units]
            print([it.id for it in Event.select().where(Event.at.year == 2024, Event.id > 0)])
            print(list(Event.select(*parts, Event.day.month, Event.time.second).tuples()))
            print(list(Event.select(*map(Event.at.truncate, units), Event.stamp.day).tuples()))
            print(list(Event.select(Event.at.year, Event.id + 1, Event.time.hour).dicts()))
            print(list(Event.select(Event.at.month, fn.count()).group_by(Event.at.month).tuples()))
            last_month = db.truncate_date("month", fn.max(Event.at))
            print(Event.select(db.extract_date("day", last_month)).scalar())
            print([it.id for it in Event.select().where(Event.data.contains({"tags": [2023]}))])
            print(Event.delete().where(Event.day.year < 2024).execute())
        """)
        self.assertEqual((lines[0], lines[-2:]), ("[2]", ["[1]", "1"]))
        self.assertEqual(self.committed("SELECT id FROM event"), [2])

    def test_the_functions_of_peewee_with_unusual_arguments(self) -> None:
        self.compare("""
            import peewee
            db = peewee.SqliteDatabase("app.db").connection()

            def show(sql, values):
                try:
                    cursor = db.execute(sql, values)
                    print(values, cursor.fetchall(), [column[0] for column in cursor.description])
                except sqlite3.OperationalError:
                    print(values, "fails")

            for value in [
                None, "", 0, 2460000, "2024", "now", "junk", b"2024-01-02", "2023-02-30", "10:11",
                "10:11:12.5+03:00", "2024-01-02T03:04:05Z", "2024-01-02 03:04", "25:00:00",
            ]:
                show("SELECT ?, date_part(?, ?), ?", [1, "hour", value, 2])
                show("SELECT date_trunc(:u, :v) /* ) */ || :x", dict(u="minute", v=value, x="!"))
            show("SELECT date_part(?, ?)", ["week", "2024-01-02"])
            documents = [
                None, 1, "{", "1", "1.0", "true", "null", '"1"', "[]", "{}", '[1, true, "a"]',
                "[[1, 2], 3]", "[[2]]", "[1, 1]", '{"a": [1], "b": null}', '{"a": 1}', '{"a": []}',
                '[{"a": 1, "b": {"c": 2}}]', '[{"b": {}}]', '"[1]"',
            ]
            db.execute("CREATE TABLE documents (value)")
            db.executemany("INSERT INTO documents VALUES (?)", [[it] for it in documents])
            for part in documents:
                show("SELECT _pw_json_contains(value, ?) FROM documents", [part])
        """)

    def test_no_other_function_is_taken_for_one_of_peewee(self) -> None:
        lines = self.run_program("""
            quorlite.redirect("app.db", URL)
            import peewee
            db = peewee.SqliteDatabase("app.db").connection()

            def show(sql, *values):
                try:
                    print(db.execute(sql, values).fetchall())
                except sqlite3.Error as error:
                    print(type(error).__name__)

            show("SELECT date_part('day', date(random() % 9 + 2460000))")
            show("SELECT _pw_json_contains(?1, ?1)", "[" * 11 + "]" * 11)
            db.create_function("date_part", 2, lambda unit, value: 0)
            show("SELECT date_part('day', '2024-01-02')")
        """)
        self.assertEqual(lines, ["NotSupportedError", "OperationalError", "NotSupportedError"])
