"""The dialect `sqlite+quorlite://`: SQLAlchemy's dialect for `sqlite3`, with an address.

sqlite+quorlite://app:PASSWORD@host1,host2,host3:4001?scheme=https
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any
from urllib.parse import quote
from weakref import WeakSet

import sqlalchemy
from sqlalchemy import exc, pool, types, util
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.engine import URL
from sqlalchemy.sql.expression import BindParameter, type_coerce

import quorlite

from . import _address, _errors, _patterns

# The arguments of `sqlite3.connect` that a URL may have, with their types.
_ARGUMENTS: dict[str, Any] = {
    "autocommit": util.asbool,
    "cached_statements": int,
    "check_same_thread": util.asbool,
    "detect_types": int,
    "isolation_level": str,
    "timeout": float,
}

# With older versions, the thread of an open `aiosqlite` connection keeps the program from exiting.
_ASYNC_VERSION_MIN = (2, 0, 46)

# The connections that get `autocommit=False` back when they leave the level AUTOCOMMIT.
_OVERRIDDEN: WeakSet[quorlite.Connection] = WeakSet()


class _Pattern(types.TypeDecorator[str]):
    """Translates the pattern at each execution, as a compiled statement serves many patterns."""

    impl = types.String
    cache_ok = True

    def process_bind_param(self, value: str | None, dialect: Any) -> str | None:
        return None if value is None else _patterns.translate(value)


class _Compiler(SQLiteCompiler):
    """Replaces `re.search` and `math.floor`, which SQLAlchemy registers with `sqlite3`."""

    def visit_regexp_match_op_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        return self._match(binary, "REGEXP", kw)

    def visit_not_regexp_match_op_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        return self._match(binary, "NOT REGEXP", kw)

    def _match(self, binary: Any, operator: str, kw: dict[str, Any]) -> str:
        if not isinstance(binary.right, BindParameter):
            raise exc.CompileError(_patterns.COMPUTED_PATTERN)
        pattern = type_coerce(binary.right, _Pattern())
        return f"{self.process(binary.left, **kw)} {operator} {self.process(pattern, **kw)}"

    def visit_floor_func(self, function: Any, **kw: Any) -> str:
        return f"CAST(floor{self.function_argspec(function, **kw)} AS INTEGER)"

    def visit_floordiv_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        sql: str = super().visit_floordiv_binary(binary, operator, **kw)  # type: ignore[no-untyped-call]
        return f"CAST({sql} AS INTEGER)" if sql.startswith("FLOOR(") else sql


class QuorliteDialect(SQLiteDialect_pysqlite):
    """Pooled connections survive a failover, because each finds the next node itself."""

    driver = "quorlite"
    supports_statement_cache = True
    statement_compiler = _Compiler

    @classmethod
    def import_dbapi(cls) -> Any:
        return quorlite

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> type[QuorliteDialect]:
        version = sqlalchemy.__version__
        if tuple(map(int, re.findall(r"\d+", version)[:3])) < _ASYNC_VERSION_MIN:
            raise ImportError(
                f"quorlite needs SQLAlchemy 2.0.46 or later for asyncio, not {version}. "
                'Run: pip install --upgrade "sqlalchemy[asyncio]"'
            )
        from ._sqlalchemy_async import AsyncDialect

        return AsyncDialect

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        return pool.QueuePool

    def create_connect_args(self, url: URL) -> tuple[list[Any], dict[str, Any]]:
        if url.database:
            raise exc.ArgumentError(
                "A Quorlite URL names no file or database. "
                "Write sqlite+quorlite://HOST:PORT or sqlite+quorlite://?socket=PATH."
            )
        query = {name: ",".join(util.to_list(values)) for name, values in url.query.items()}
        address = _take_address(url, query)
        if unused := query.keys() - _ARGUMENTS.keys() - _address.OPTIONS:
            raise exc.ArgumentError(
                f"This URL cannot have {', '.join(sorted(unused))}. See: quorlite help python"
            )
        options = {name: _ARGUMENTS.get(name, str)(text) for name, text in query.items()}
        if url.username:
            options["user"] = url.username
        if url.password:
            # A token goes in the password field, the only one hidden in a printed URL.
            options["password" if "user" in options else "token"] = str(url.password)
        return [address], {"check_same_thread": False, **options}

    def on_connect(self) -> Any:
        return None

    def set_isolation_level(self, dbapi_connection: Any, level: Any) -> None:
        # SQLAlchemy sets only `isolation_level`, which `autocommit=False` ignores. The pool
        # would then roll back what the program considers committed.
        if level == "AUTOCOMMIT" and dbapi_connection.autocommit is False:
            dbapi_connection.autocommit = quorlite.LEGACY_TRANSACTION_CONTROL
            _OVERRIDDEN.add(dbapi_connection)
        super().set_isolation_level(dbapi_connection, level)
        if level != "AUTOCOMMIT" and dbapi_connection in _OVERRIDDEN:
            dbapi_connection.autocommit = False
            _OVERRIDDEN.remove(dbapi_connection)

    def do_savepoint(self, connection: Any, name: str) -> None:
        # Without BEGIN, the RELEASE would commit, and a failover could lose only the rest.
        self.begin_if_implicit(connection)
        super().do_savepoint(connection, name)  # type: ignore[no-untyped-call]

    def begin_if_implicit(self, connection: Any, mode: str = "") -> bool:
        """Begins the transaction that the next change of rows would begin, if there is one."""
        db = connection.connection.dbapi_connection
        if db.in_transaction or db.isolation_level is None or db.autocommit is True:
            return False
        connection.exec_driver_sql(f"BEGIN {db.isolation_level or mode}")
        return True

    def do_commit(self, dbapi_connection: Any) -> None:
        try:
            dbapi_connection.commit()
        except quorlite.DatabaseError:
            # SQLAlchemy considers the transaction ended, and may pool the connection as it is.
            dbapi_connection.rollback()
            raise

    def is_disconnect(self, e: Any, connection: Any, cursor: Any) -> bool:
        has_expired = getattr(e, "sqlite_errorname", None) == _errors.TEMPORARY_LOST.code
        return has_expired or super().is_disconnect(e, connection, cursor)


# Alembic may be imported only after the engine has connected, so this cannot wait for its import.
with suppress(ImportError):
    from . import _alembic

    _alembic.install(QuorliteDialect)


def _take_address(url: URL, query: dict[str, str]) -> str | None:
    """Returns the address for `connect()`, and removes its parts from the query."""
    if not url.host:
        if url.port:
            raise exc.ArgumentError("This URL has a port, so it needs a host too.")
        return f"unix:{quote(query.pop('socket'))}" if "socket" in query else None
    scheme = query.pop("scheme", "https" if query.keys() & _address.TLS_OPTIONS else "http")
    if scheme not in ("http", "https"):
        raise exc.ArgumentError(f"The scheme must be http or https, not {scheme!r}.")
    nodes = [str(_address.Node(host, url.port or _address.PORT)) for host in url.host.split(",")]
    nodes += filter(None, query.pop("alternatives", "").split(","))
    return f"{scheme}://{','.join(nodes)}/{query.pop('prefix', '')}"
