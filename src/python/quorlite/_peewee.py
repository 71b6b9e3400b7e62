"""SQL equivalents of the Python functions that peewee registers for dates and JSON.

Each equivalent takes the SQL of the call's arguments. It mentions them in their order first, so
that named parameters keep their numbers. Where peewee's function raises an exception, the SQL fails
too.
"""

from __future__ import annotations

from typing import Callable

_PARTS = {"year": "%Y", "month": "%m", "day": "%d", "hour": "%H", "minute": "%M", "second": "%S"}
_STARTS = {
    "year": "%Y-01-01 00:00:00",
    "month": "%Y-%m-01 00:00:00",
    "day": "%Y-%m-%d 00:00:00",
    "hour": "%Y-%m-%d %H:00:00",
    "minute": "%Y-%m-%d %H:%M:00",
    "second": "%Y-%m-%d %H:%M:%S",
}

# A recursive query cannot contain NOT EXISTS, so each level of a document has SQL of its own.
_JSON_DEPTH_MAX = 10


def _fail(message: str, value: str) -> str:
    """Only a trigger can call RAISE, but the error for a bad JSON path quotes the path."""
    return f"json_extract('0', '{message}: ' || substr({value}, 1, 50))"


def _format(formats: dict[str, str], unit: str, value: str) -> str:
    cases = " ".join(f"WHEN '{name}' THEN '{form}'" for name, form in formats.items())
    # Python dates a time of day in 1900. The offset is cut off, as SQLite would convert to UTC.
    text = f"iif(substr({value}, 3, 1) = ':', '1900-01-01 ', '') || {value}"
    clock = f"substr({text}, 1, 19)"
    return (
        f"strftime(CASE {unit} {cases} ELSE {_fail('unknown part of a date', unit)} END, CASE "
        f"WHEN coalesce({value}, '') IN ('', 0) THEN NULL "
        # This excludes numbers, 'now' and February 30, all of which SQLite would accept.
        f"WHEN typeof({value}) = 'text' AND date({clock}, '+0 days') = substr({text}, 1, 10) "
        f"THEN {clock} "
        f"ELSE {_fail('not an ISO date or time', value)} END)"
    )


def _date_part(unit: str, value: str) -> str:
    return f"{_format(_PARTS, unit, value)} + 0"


def _date_trunc(unit: str, value: str) -> str:
    return _format(_STARTS, unit, value)


def _json_contains(whole: str, part: str) -> str:
    # At the top level only, an array contains a bare scalar.
    is_bare = "json_type(w) = 'array' AND json_type(p) NOT IN ('array', 'object')"
    return (
        "SELECT CASE WHEN json_valid(w) AND json_valid(p) THEN ("
        f"SELECT {_contains(0)} FROM json_each('[' || w || ']') AS w0, "
        f"json_each(iif({is_bare}, '[[' || p || ']]', '[' || p || ']')) AS p0) END "
        f"FROM (SELECT {_as_text(whole)} AS w, {_as_text(part)} AS p)"
    )


def _as_text(value: str) -> str:
    return f"iif(typeof({value}) IN ('text', 'blob'), CAST({value} AS TEXT), NULL)"


def _contains(depth: int) -> str:
    """Whether the row `w<depth>` of `json_each` contains the row `p<depth>`."""
    whole, part, inner = f"w{depth}", f"p{depth}", depth + 1
    if depth == _JSON_DEPTH_MAX:
        members = _fail(f"JSON is nested more than {depth} levels deep", f"{part}.value")
    else:
        members = (
            f"NOT EXISTS (SELECT 1 FROM json_each({part}.value) AS p{inner} "
            f"WHERE NOT EXISTS (SELECT 1 FROM json_each({whole}.value) AS w{inner} "
            f"WHERE CASE WHEN {part}.type = 'array' OR w{inner}.key = p{inner}.key "
            f"THEN {_contains(inner)} END))"
        )
    return (
        f"CASE WHEN {part}.type IN ('integer', 'real') "
        f"THEN {whole}.type IN ('integer', 'real') AND {whole}.atom = {part}.atom "
        f"WHEN {whole}.type != {part}.type THEN 0 "
        f"WHEN {part}.type IN ('array', 'object') THEN {members} "
        f"ELSE {whole}.atom IS {part}.atom END"
    )


_EQUIVALENTS = {
    "_sqlite_date_part": _date_part,
    "_sqlite_date_trunc": _date_trunc,
    "_sqlite_json_contains": _json_contains,
}


def equivalent(function: object) -> Callable[[str, str], str] | None:
    """Recognises the function itself, as a program may register another under the same name."""
    is_peewee = getattr(function, "__module__", None) == "peewee"
    return _EQUIVALENTS.get(getattr(function, "__name__", "")) if is_peewee else None
