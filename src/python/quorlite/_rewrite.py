"""Replaces the calls of a registered Python function with SQL that gives the same result.

An equivalent repeats its arguments, so each `?` in them gets its number. A call whose arguments
cannot be repeated or moved into a subquery stays as it is, and `_callbacks` then reports it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Callable

from ._hrana import Entry
from ._sql import Statement, numbered_tokens

Equivalent = Callable[[str, str], str]

_UNREPEATABLE = frozenset({"RANDOM", "RANDOMBLOB", "OVER"})
# After these words, a name and a parenthesis are a table and its columns.
_BEFORE_TABLE = frozenset({"EXISTS", "INTO", "REFERENCES", "TABLE", "VIEW", "WITH", "."})


class Rewrite:
    """A statement in which the calls of some functions with two arguments are replaced."""

    def __init__(self, statement: Statement, equivalents: Mapping[str, Equivalent]) -> None:
        self.statement = statement
        # The SQL that has replaced each call, with the text of that call.
        self._calls: list[tuple[str, str]] = []
        lower = statement.text.lower()
        if any(name in lower for name in equivalents):
            self._text, self._equivalents = statement.text, equivalents
            self._tokens = numbered_tokens(statement.text)
            sql = self._replace(0, len(self._tokens), is_argument=False)
            if self._calls:
                self.statement = Statement(sql)

    def restore_names(self, columns: list[Entry]) -> None:
        """SQLite names a column after the text of its expression, so the call must reappear."""
        for column in columns:
            # An outer call was replaced after the calls in its arguments.
            for sql, call in reversed(self._calls):
                column["name"] = column["name"].replace(sql, call)

    def _replace(self, place: int, stop: int, is_argument: bool) -> str:
        """Returns the SQL for a range of tokens."""
        pieces, copied = [], self._tokens[place].start
        while place < stop:
            token = self._tokens[place]
            pieces.append(self._text[copied : token.start])
            if call := self._find_call(place):
                comma, close = call
                first = self._replace(place + 2, comma, is_argument=True)
                second = self._replace(comma + 1, close, is_argument=True)
                sql = f"({self._equivalents[token.text.lower()](f'({first})', f'({second})')})"
                self._calls.append((sql, self._text[token.start : self._tokens[close].end]))
                place = close
            else:
                sql = f"?{token.number}" if is_argument and token.text == "?" else token.text
            pieces.append(sql)
            copied = self._tokens[place].end
            place += 1
        return "".join(pieces)

    def _find_call(self, place: int) -> tuple[int, int] | None:
        """Returns the places of the comma and the last parenthesis, if a call begins here."""
        tokens = self._tokens
        if tokens[place].text.lower() not in self._equivalents:
            return None
        if tokens[place - 1].text.upper() in _BEFORE_TABLE:
            return None
        depth, commas = 0, []
        for end in range(place + 1, len(tokens)):
            word = tokens[end].text.upper()
            depth += (word == "(") - (word == ")")
            if word in _UNREPEATABLE:
                return None
            if word == "," and depth == 1:
                commas.append(end)
            elif depth <= 0:
                return (commas[0], end) if len(commas) == 1 else None
        return None
