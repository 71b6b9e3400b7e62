"""Decodes the values in a response.

Hrana wraps each value in an object, such as `{"type":"integer","value":"7"}`. Unpacking these would
take most of the time of a large query, so a cursor asks for plain JSON arrays. The server then uses
objects only for a blob, and for a row with a text that may not be valid UTF-8.
"""

from __future__ import annotations

import json
from binascii import a2b_base64
from typing import Any


class StoredText(bytes):
    """The bytes of a text that may not be valid UTF-8."""


def decode_lines(lines: bytes) -> list[Any]:
    """Parses a cursor's lines. A row becomes a list of values, and any other entry a dict."""
    entries: list[Any] = _DECODER.decode("[" + lines.replace(b"\n", b",").decode() + "]")
    return entries


def decode_result(result: dict[str, Any]) -> list[Any]:
    """Returns the values of a pipeline's result, one row after the other."""
    return _with_stored([_decode(cell) for row in result["rows"] for cell in row], result)


def _decode(entry: dict[str, Any]) -> Any:
    kind = entry.get("type")
    if kind == "blob":
        return _unpack(entry["base64"])
    if kind == "integer":
        return int(entry["value"])
    if kind in ("text", "float", "null"):
        return entry.get("value")
    return _with_stored(entry["row"], entry) if kind == "row" else entry


def _with_stored(values: list[Any], entry: dict[str, Any]) -> list[Any]:
    for index, text in entry.get("stored_texts", ()):
        values[index] = StoredText(_unpack(text))
    return values


def _unpack(text: str) -> bytes:
    return a2b_base64(text + "=" * (-len(text) % 4))


_DECODER = json.JSONDecoder(object_hook=_decode)
