"""Django's SQLite connection wrapper, adapted to the Quorlite driver."""

from __future__ import annotations

import itertools
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError
from django.db.backends.sqlite3 import base, features
from django.utils.asyncio import async_unsafe

import quorlite

from . import creation
from .client import DatabaseClient, login_options
from .operations import DatabaseOperations

_TRANSACTION_MODES = ("DEFERRED", "IMMEDIATE", "EXCLUSIVE")
_PLACEHOLDER = re.compile("%[s%]")
# SQLite's default limit. Larger batches can exceed a small node's memory.
_BATCH_PARAMETERS_MAX = 32766


class DatabaseFeatures(features.DatabaseFeatures):
    """Fixed values, as Django would check the local SQLite or probe with the write lock held."""

    can_alter_table_drop_column = True
    can_return_columns_from_insert = True
    supports_aggregate_order_by_clause = True
    supports_json_field = True

    @property
    def max_query_params(self) -> int:
        """Caps the batch size, which Django 6 would raise to the limit from `getlimit()`."""
        return min(int(super().max_query_params), _BATCH_PARAMETERS_MAX)


class Cursor(quorlite.Cursor):
    """Accepts Django's placeholders, `%s` and `%(name)s`."""

    def execute(self, sql: str, params: Any = None) -> Cursor:
        if params is None:
            return super().execute(sql)
        return super().execute(_for_sqlite(sql, params), params)

    def executemany(self, sql: str, param_list: Iterable[Any]) -> Cursor:
        rows = iter(param_list)
        first = list(itertools.islice(rows, 1))
        # The driver sends a collection in fewer requests than an iterator.
        is_repeatable = isinstance(param_list, Collection) and not isinstance(param_list, Iterator)
        everything = param_list if is_repeatable else itertools.chain(first, rows)
        return super().executemany(_for_sqlite(sql, first[0] if first else ()), everything)


def _for_sqlite(sql: str, params: Any) -> str:
    if isinstance(params, Mapping):
        return sql % {name: f":{name}" for name in params}
    return _PLACEHOLDER.sub(lambda found: "?" if found[0] == "%s" else "%", sql)


class DatabaseWrapper(base.DatabaseWrapper):
    """`vendor` stays "sqlite", so that applications choose their SQL for SQLite."""

    display_name = "Quorlite"
    Database = quorlite
    client_class = DatabaseClient
    creation_class = creation.DatabaseCreation
    features_class = DatabaseFeatures
    ops_class = DatabaseOperations

    _is_on_test_node = False
    _lost_savepoint: str | None = None

    def get_connection_params(self) -> dict[str, Any]:
        name, options = self.settings_dict["NAME"], login_options(self.settings_dict)
        # A deferred transaction fails if another one writes between its read and its write.
        self.transaction_mode = (options.pop("transaction_mode", None) or "IMMEDIATE").upper()
        if self.transaction_mode not in _TRANSACTION_MODES:
            raise ImproperlyConfigured(
                f"The transaction_mode of the database {self.alias!r} must be one of "
                f"{', '.join(_TRANSACTION_MODES)}."
            )
        self._init_command = options.pop("init_command", "")
        if creation.is_test_node(name):
            options = creation.without_login(options)
        return {
            "detect_types": quorlite.PARSE_DECLTYPES | quorlite.PARSE_COLNAMES,
            **options,
            "database": name or None,
            # Django checks the thread itself.
            "check_same_thread": False,
        }

    @async_unsafe
    def get_new_connection(self, conn_params: dict[str, Any]) -> quorlite.Connection:
        self._is_on_test_node = creation.is_test_node(conn_params["database"])
        if not self._is_on_test_node:
            creation.refuse_in_tests(self.alias)
        connection = quorlite.connect(**conn_params)
        connection.executescript(f"PRAGMA foreign_keys = ON; {self._init_command}")
        return connection

    def create_cursor(self, name: str | None = None) -> Cursor:
        # The connection may have been opened before the tests started.
        if not self._is_on_test_node:
            creation.refuse_in_tests(self.alias)
        return Cursor(self.connection)

    def _start_transaction_under_autocommit(self) -> None:
        with self.cursor() as cursor:
            cursor.execute(f"BEGIN {self.transaction_mode}")

    def _savepoint_rollback(self, sid: str) -> None:
        # If this raised, Django would silently roll back the outer block as if it had succeeded.
        # Suppressing the error leaves the transaction lost, so that its commit raises.
        try:
            super()._savepoint_rollback(sid)
        except DatabaseError as error:
            if not getattr(error.__cause__, "sqlite_errorname", "").startswith("TRANSACTION_"):
                raise
            self._lost_savepoint = sid

    def _savepoint_commit(self, sid: str) -> None:
        # Django also releases a savepoint that it has rolled back.
        if sid != self._lost_savepoint:
            super()._savepoint_commit(sid)

    def is_usable(self) -> bool:
        try:
            self.connection.execute("SELECT 1")
        except quorlite.Error:
            return False
        return True

    def is_in_memory_db(self) -> bool:
        return False
