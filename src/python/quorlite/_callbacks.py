"""Accepts functions and collations written in Python, and refuses the statements that use them.

The server cannot call Python, but libraries register functions that most programs never call.

* If the function has an equivalent in SQL, that replaces its calls (see `_rewrite`).
* If the server has nothing of that name, SQLite refuses the statement. Only its error is replaced.
* If the server has the name, it would silently run its own code. Each statement is then compiled
  with EXPLAIN first. The program that EXPLAIN lists includes views, triggers, defaults, indexes
  and operators such as LIKE.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable, Iterator

from . import _peewee
from ._errors import NOT_SUPPORTED, Failure
from ._hrana import Step, Values
from ._rewrite import Equivalent
from ._session import Session
from ._sql import Kind, Statement

# SQLite compiles these without a call, so EXPLAIN cannot show that a statement uses them.
_INLINED = frozenset(
    {"coalesce", "count", "if", "ifnull", "iif", "likelihood", "likely", "unlikely"}
    | {"first_value", "lag", "lead", "nth_value", "sqlite_offset"}
)
# SQLite may replace a call of these with a range of an index.
_PATTERN_OPERATORS = frozenset({"glob", "like"})
_RANGE_OPCODES = frozenset({"SeekGE", "SeekGT", "SeekLE", "SeekLT"})
_CHECK = re.compile(r"\bCHECK\b", re.I)

# A program without these cannot remove or change a parent key.
_REMOVAL_OPCODES = frozenset({"Clear", "Delete", "Destroy", "IdxDelete"})
_PASSIVE_ACTIONS = ("NO ACTION", "RESTRICT")
_FOREIGN_KEYS = """SELECT parent.rootpage, '{0}', child.name, k."from", k.on_delete, k.on_update,
        (SELECT dflt_value FROM pragma_table_info(child.name, '{0}') WHERE name = k."from")
    FROM pragma_foreign_keys AS setting, {0}.sqlite_schema AS child,
        pragma_foreign_key_list(child.name, '{0}') AS k, {0}.sqlite_schema AS parent
    WHERE setting.foreign_keys AND child.type = 'table' AND parent.type = 'table'
        AND parent.name = k."table" COLLATE NOCASE"""

_CALL_OPCODES = ("Function", "PureFunc", "Agg")
_CALL = re.compile(r"(.*)\((-?\d+)\)", re.S)
# An operand is one collation with its encoding, or the collations of an index key.
_COLLATIONS = re.compile(r"(.*)-(?:8|16LE|16BE)|k\(\d+,(.*)\)", re.S)
_KEY_FLAGS = re.compile(r"^-?(?:N\.)?")
# EXPLAIN truncates the name of a collation.
_COLLATION_LENGTH_MAX = 18

_MISSING_FUNCTION = re.compile(
    r"(?:no such function: |unknown function: |wrong number of arguments to function "
    r"|not authorized to use function: )([^\s(]+)"
)
_MISSING_COLLATION = re.compile(r"no such collation sequence: (\S+)")


class Callbacks:
    """The names that a connection has registered. The caller holds the connection's lock."""

    def __init__(self, session: Session) -> None:
        self._session = session
        # The numbers of arguments of each function. A negative one stands for any number.
        self._functions: dict[str, set[int]] = {}
        self._collations: set[str] = set()
        # The SQL that replaces a function when it is called with two arguments.
        self.equivalents: dict[str, Equivalent] = {}
        self._server_names: dict[str, set[str]] = {}

    @property
    def overrides_server(self) -> bool:
        return bool(self._server_names and self._overridden())

    def add_function(self, name: str, count: int, function: object) -> None:
        if count < -1:
            raise sqlite3.ProgrammingError("the number of arguments must be -1 or more")
        if name.lower() in _INLINED:
            raise _cannot_replace(f"the function {name}()")
        self._load_names("function", column=0)
        self.remove_function(name, count)
        self._functions.setdefault(name.lower(), set()).add(count)
        if count == 2 and (equivalent := _peewee.equivalent(function)):
            self.equivalents[name.lower()] = equivalent

    def remove_function(self, name: str, count: int) -> None:
        counts = self._functions.get(name.lower(), set())
        counts.discard(count)
        if count == 2:
            self.equivalents.pop(name.lower(), None)
        if not counts:
            self._functions.pop(name.lower(), None)

    def add_collation(self, name: str) -> None:
        if name.lower() == "binary":
            raise _cannot_replace(f"the collation {name}")
        self._load_names("collation", column=1)
        self._collations.add(name.lower())

    def remove_collation(self, name: str) -> None:
        self._collations.discard(name.lower())

    def check(self, step: Step) -> None:
        """Raises if the server would run its own function or collation instead of the program's."""
        statement = step.statement
        # A pragma can take effect while it is compiled.
        if statement.kind not in (Kind.QUERY, Kind.WRITE) or statement.verb == "PRAGMA":
            return
        if not self.overrides_server:
            return
        program = self._check_program(statement, step.arguments)
        self._check_actions(program, set())

    def _check_program(self, statement: Statement, arguments: bytes = b"") -> list[Values]:
        program = self._query(f"EXPLAIN {statement.text}", arguments)
        for _, opcode, _, _, _, operand, *_ in program:
            if failure := self._check_instruction(opcode, operand or ""):
                raise failure.exception()
        self._check_omitted(statement, program)
        return program

    def _check_actions(self, program: list[Values], checked: set[str]) -> None:
        """Checks an equivalent statement for each foreign key action that the program may cause.

        Until a transaction has written, the server explains with foreign keys off.
        """
        opcodes = {row[1] for row in program}
        if "FkCounter" in opcodes or not opcodes & _REMOVAL_OPCODES:
            return
        written = {row[3] for row in program if row[1] == "OpenWrite"}
        written |= {row[2] for row in program if row[1] in ("Clear", "Destroy")}
        keys = self._query(" UNION ALL ".join(map(_FOREIGN_KEYS.format, ("main", "temp"))))
        for root_page, *key in keys:
            for sql in _equivalents(*key) if root_page in written else ():
                if sql not in checked:
                    checked.add(sql)
                    self._check_actions(self._check_program(Statement(sql)), checked)

    def reword(self, failure: Failure) -> Failure:
        """Replaces SQLite's error for an unknown name if the program registered that name."""
        if failure.code == "SQLITE_ERROR":
            found = _MISSING_FUNCTION.search(failure.message)
            if found and found[1].lower() in self._functions:
                return _refusal(f"the function {found[1]}()")
            found = _MISSING_COLLATION.search(failure.message)
            if found and found[1].lower() in self._collations:
                return _refusal(f"the collation {found[1]}")
        return failure

    def _check_omitted(self, statement: Statement, program: list[Values]) -> None:
        """Refuses any mention of a name in the two places where EXPLAIN omits a call."""
        opcodes = {row[1] for row in program}
        operators = _PATTERN_OPERATORS & self._functions.keys()
        if operators and opcodes & _RANGE_OPCODES:
            _refuse_mention(operators, [statement.text, *(sql for _, sql in self._schema())])
        # The server explains on a read-only connection, where SQLite drops CHECK constraints.
        if opcodes & {"Insert", "IdxInsert"}:
            written = {row[3] for row in program if row[1] == "OpenWrite"}
            texts = [sql for root_page, sql in self._schema() if root_page in written]
            texts += [statement.text] if statement.verb == "ALTER" else []
            _refuse_mention(self._overridden(), [sql for sql in texts if _CHECK.search(sql)])

    def _overridden(self) -> set[str]:
        functions = self._server_names.get("function", set()) & self._functions.keys()
        return functions | self._server_names.get("collation", set()) & self._collations

    def _schema(self) -> list[Values]:
        select = "SELECT rootpage, sql FROM {}.sqlite_schema WHERE sql NOT NULL"
        return self._query(" UNION ALL ".join(map(select.format, ("main", "temp"))))

    def _check_instruction(self, opcode: str, operand: str) -> Failure | None:
        if opcode.startswith(_CALL_OPCODES):
            if call := _CALL.fullmatch(operand):
                # This is the argument count that the server's function declares, not the call's.
                declared = int(call[2])
                counts = self._functions.get(call[1].lower(), ())
                if any(count == declared or min(count, declared) < 0 for count in counts):
                    return _refusal(f"the function {call[1]}()")
        elif not opcode.startswith("String") and (found := _COLLATIONS.fullmatch(operand)):
            names = (found[1] or found[2] or "").split(",")
            used = {_KEY_FLAGS.sub("", name).lower() for name in names}
            for name in self._collations:
                if name in used or name[:_COLLATION_LENGTH_MAX] in used:
                    return _refusal(f"the collation {name}")
        return None

    def _load_names(self, kind: str, column: int) -> None:
        if kind not in self._server_names:
            rows = self._query(f"PRAGMA {kind}_list")
            self._server_names[kind] = {row[column].lower() for row in rows}

    def _query(self, sql: str, arguments: bytes = b"") -> list[Values]:
        answer = self._session.run([Step(Statement(sql), arguments, wants_rows=True)])
        if answer.failure:
            raise self.reword(answer.failure).exception()
        return list(iter(answer.rows.take, None)) if answer.rows else []


def _equivalents(
    schema: str, child: str, column: str, on_delete: str, on_update: str, default: str | None
) -> Iterator[str]:
    """Yields statements that run the same triggers and expressions as a foreign key's actions."""
    child, column = ('"' + name.replace('"', '""') + '"' for name in (child, column))
    if on_delete == "CASCADE":
        yield f"DELETE FROM {schema}.{child}"
    if on_delete.startswith("SET") or on_update not in _PASSIVE_ACTIONS:
        # Only an expression can call a function, and a bare word would be read as a column.
        is_computed = "SET DEFAULT" in (on_delete, on_update) and "(" in (default or "")
        yield f"UPDATE {schema}.{child} SET {column} = {default if is_computed else 'NULL'}"


def _refuse_mention(names: Iterable[str], texts: list[str]) -> None:
    for name in sorted(names):
        pattern = rf"\b{name}\b" if name.isidentifier() else re.escape(name)
        if any(re.search(pattern, text, re.I) for text in texts):
            raise _refusal(name, "may use").exception()


def _refusal(what: str, verb: str = "uses") -> Failure:
    message = f"the statement {verb} {what}, which this program has registered in Python"
    advice = "Use SQL instead, or compute the value in the program"
    return Failure(NOT_SUPPORTED, f"{message}, but the server cannot call Python. {advice}")


def _cannot_replace(what: str) -> sqlite3.Error:
    message = f"{what} cannot be replaced, because the server would use its own without notice"
    return sqlite3.NotSupportedError(message)
