"""Encodes parameters and decodes rows, applying the adapters and converters of `sqlite3`."""

from __future__ import annotations

import math
import re
import sqlite3
import sys
import warnings
from binascii import a2b_base64, b2a_base64
from json.encoder import encode_basestring
from typing import Any, Callable

Converter = Callable[[bytes], Any]

NULL = b'{"type":"null"}'

_PLAIN_TYPES = frozenset({int, float, str, bytes, type(None)})
_TYPE_IN_NAME = re.compile(r"\[([^\[\]]*)\]")


def bind(names: list[str | None], given: Any) -> bytes:
    """Returns the values of a statement's parameters, as the elements of a JSON array."""
    if isinstance(given, dict):
        values = [_look_up(given, name, place) for place, name in enumerate(names, 1)]
    elif not hasattr(given, "__getitem__"):
        raise sqlite3.ProgrammingError("parameters are of unsupported type")
    elif len(given) != len(names):
        raise sqlite3.ProgrammingError(
            "Incorrect number of bindings supplied. The current statement uses "
            f"{len(names)}, and there are {len(given)} supplied."
        )
    else:
        if any(names):
            _check_nameless(names)
        values = [given[place] for place in range(len(names))]
    return b",".join([_encode(value, place) for place, value in enumerate(values, 1)])


def _look_up(given: dict[str, Any], name: str | None, place: int) -> Any:
    if name is None:
        message = f"Binding {place} has no name, but you supplied a dictionary."
        raise sqlite3.ProgrammingError(message)
    try:
        return given[name[1:]]
    except LookupError:
        message = f"You did not supply a value for binding parameter {name}."
        raise sqlite3.ProgrammingError(message) from None


def _check_nameless(names: list[str | None]) -> None:
    for place, name in enumerate(names, 1):
        if name and not name.startswith("?"):
            message = f"Binding {place} ({name!r}) is a named parameter, so supply a dictionary."
            if sys.version_info >= (3, 14):
                raise sqlite3.ProgrammingError(message)
            if sys.version_info >= (3, 12):
                warnings.warn(message, DeprecationWarning, stacklevel=4)


def _encode(value: Any, place: int) -> bytes:
    if (
        type(value) not in _PLAIN_TYPES
        or (type(value), sqlite3.PrepareProtocol) in sqlite3.adapters
    ):
        value = sqlite3.adapt(value, sqlite3.PrepareProtocol, value)
    if value is None:
        return NULL
    if isinstance(value, int):
        if not -(1 << 63) <= value < 1 << 63:
            raise OverflowError("Python int too large to convert to SQLite INTEGER")
        return b'{"type":"integer","value":"%d"}' % value
    if isinstance(value, str):
        return b'{"type":"text","value":%b}' % encode_basestring(value).encode()
    if isinstance(value, float):
        # JSON has no infinity, and SQLite has no NaN.
        number = float.__repr__(value).replace("inf", "9e999")
        return NULL if math.isnan(value) else b'{"type":"float","value":%b}' % number.encode()
    try:
        return b'{"type":"blob","base64":"%b"}' % b2a_base64(value, newline=False)
    except TypeError:
        message = f"Error binding parameter {place}: type {type(value).__name__!r} is not supported"
        refusal = sqlite3.InterfaceError if sys.version_info < (3, 11) else sqlite3.ProgrammingError
        raise refusal(message) from None


class Columns:
    """Describes the columns of a result, and decodes its rows into tuples."""

    def __init__(self, columns: list[dict[str, Any]], detect_types: int) -> None:
        names = [column["name"] for column in columns]
        if detect_types & sqlite3.PARSE_COLNAMES:
            names = [re.split(r" ?\[", name)[0] for name in names]
        self.description = tuple([(name, None, None, None, None, None, None) for name in names])
        self._converters = [
            _converter(it, detect_types) if detect_types else None for it in columns
        ]
        self._converts = any(self._converters)

    def decode(self, entry: dict[str, Any], text_factory: Converter) -> tuple[Any, ...]:
        values = tuple(map(_decode, entry["row"]))
        if text_factory is str and not self._converts and "stored_texts" not in entry:
            return values
        stored = {place: _unpack(text) for place, text in entry.get("stored_texts", ())}
        converted = list(values)
        for place, (value, converter) in enumerate(zip(values, self._converters)):
            if converter:
                # `sqlite3` treats an empty value as NULL.
                content = stored.get(place) or _as_bytes(value)
                converted[place] = converter(content) if content else None
            elif isinstance(value, str):
                content = stored.get(place) or value.encode()
                is_plain = text_factory is str
                converted[place] = self._text(content, place) if is_plain else text_factory(content)
        return tuple(converted)

    def _text(self, content: bytes, place: int) -> str:
        try:
            return content.decode()
        except UnicodeError:
            name, text = self.description[place][0], content.decode(errors="replace")
            message = f"Could not decode to UTF-8 column '{name}' with text '{text:.150}'"
            raise sqlite3.OperationalError(message) from None


def _converter(column: dict[str, Any], detect_types: int) -> Converter | None:
    names = []
    if detect_types & sqlite3.PARSE_COLNAMES:
        names += _TYPE_IN_NAME.findall(column["name"])[:1]
    if detect_types & sqlite3.PARSE_DECLTYPES and column["decltype"]:
        names.append(re.split("[ (]", column["decltype"])[0])
    return next(filter(None, (sqlite3.converters.get(name.upper()) for name in names)), None)


def _decode(cell: dict[str, Any]) -> Any:
    kind = cell["type"]
    if kind == "integer":
        return int(cell["value"])
    if kind == "blob":
        return _unpack(cell["base64"])
    return cell.get("value")


def _unpack(text: str) -> bytes:
    return a2b_base64(text + "=" * (-len(text) % 4))


def _as_bytes(value: Any) -> bytes | None:
    return value if value is None or isinstance(value, bytes) else str(value).encode()
