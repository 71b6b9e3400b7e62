"""Implements Django's SQL generation hooks without calling Python functions from SQL."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from typing import Any

from django.conf import settings
from django.db.backends.sqlite3 import operations

from . import dates, zones
from .dates import DATETIME_WIDTH, TIME_WIDTH
from .fragments import Sql, fill

_Params = Sequence[Any]

_REFERRING_TABLES = """
    WITH found(name) AS (
        VALUES (%s)
        UNION
        SELECT child.name
        FROM found, sqlite_master AS child, pragma_foreign_key_list(child.name) AS link
        WHERE child.type = 'table' AND link."table" = found.name COLLATE NOCASE
    )
    SELECT name FROM found
"""


class DatabaseOperations(operations.DatabaseOperations):
    """The methods are those of Django's class, with the same results."""

    compiler_module = "quorlite.django.compiler"

    def date_extract_sql(self, lookup_type: str, sql: str, params: _Params) -> Sql:
        return self.datetime_extract_sql(lookup_type, sql, params, None)

    def datetime_extract_sql(
        self, lookup_type: str, sql: str, params: _Params, tzname: str | None
    ) -> Sql:
        if lookup_type.lower() == "microsecond":
            return dates.fraction((sql, params), DATETIME_WIDTH)
        return dates.by_unit(dates.PARTS, lookup_type, self._local(sql, params, tzname))

    def time_extract_sql(self, lookup_type: str, sql: str, params: _Params) -> Sql:
        if lookup_type.lower() == "microsecond":
            return dates.fraction((sql, params), TIME_WIDTH)
        time = dates.whole_seconds((sql, params), TIME_WIDTH)
        return dates.by_unit(dates.PARTS, lookup_type, time)

    def date_trunc_sql(
        self, lookup_type: str, sql: str, params: _Params, tzname: str | None = None
    ) -> Sql:
        moment = self._local(sql, params, tzname)
        return dates.by_unit(dates.DATE_STARTS, lookup_type, moment)

    def datetime_trunc_sql(
        self, lookup_type: str, sql: str, params: _Params, tzname: str | None
    ) -> Sql:
        moment = self._local(sql, params, tzname)
        return dates.by_unit(dates.DATETIME_STARTS, lookup_type, moment)

    def time_trunc_sql(
        self, lookup_type: str, sql: str, params: _Params, tzname: str | None = None
    ) -> Sql:
        moment = self._local(sql, params, tzname)
        return dates.by_unit(dates.TIME_STARTS, lookup_type, moment)

    def datetime_cast_date_sql(self, sql: str, params: _Params, tzname: str | None) -> Sql:
        return self.date_trunc_sql("day", sql, params, tzname)

    def datetime_cast_time_sql(self, sql: str, params: _Params, tzname: str | None) -> Sql:
        time = fill("time({x})", x=self._local(sql, params, tzname))
        return dates.with_fraction(time, dates.fraction((sql, params), DATETIME_WIDTH))

    def _local(self, sql: str, params: _Params, tzname: str | None) -> Sql:
        moment = dates.whole_seconds((sql, params), DATETIME_WIDTH)
        if tzname and settings.USE_TZ:
            return zones.convert(moment, self.connection.timezone_name, tzname)
        return moment

    def subtract_temporals(self, internal_type: str, lhs: Sql, rhs: Sql) -> Sql:
        width = TIME_WIDTH if internal_type == "TimeField" else DATETIME_WIDTH
        return dates.difference(lhs, rhs, width)

    def combine_duration_expression(self, connector: str, sub_expressions: list[str]) -> Any:
        # Addition and subtraction repeat their parameters, so the compiler handles them.
        if connector == "*":
            return " * ".join(sub_expressions)
        if connector == "/":
            return " * 1.0 / ".join(sub_expressions)
        return super().combine_duration_expression(connector, sub_expressions)

    def _references_graph(self, table_name: str) -> list[str]:
        # Django's query has a pattern in Python's syntax.
        with self.connection.cursor() as cursor:
            return [name for (name,) in cursor.execute(_REFERRING_TABLES, [table_name])]

    def _quote_params_for_last_executed_query(self, params: _Params) -> tuple[str, ...]:
        # Quote locally. With DEBUG, querying the server would double the requests, and in a lost
        # transaction that query's error would replace the original error.
        with closing(sqlite3.connect(":memory:")) as local:
            return tuple(
                local.execute("SELECT quote(?)", [value]).fetchone()[0] for value in params
            )
