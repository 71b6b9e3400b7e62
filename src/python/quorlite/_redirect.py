"""Redirects a library that imports `sqlite3` directly to a cluster.

`sqlite3.connect` is replaced by a function that looks at the file name. Choosing by file, and not
by importing module, leaves all other databases local, including those of the same library.

Other drivers and other processes bypass the replacement, and would silently write to a local file.
The path therefore holds a placeholder: a text, which every SQLite refuses as "not a database". For
code that holds the original `sqlite3.connect`, an audit hook gives a more helpful error.
"""

from __future__ import annotations

import errno
import functools
import os
import sqlite3
import sqlite3.dbapi2
import sys
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from . import _address
from ._connection import Location, connect
from ._errors import cannot_open

_READ_ONLY = ("mode", "ro")
# The parameters that a `file:` URI may have.
_PARAMETERS = {_READ_ONLY, ("mode", "rw"), ("mode", "rwc"), ("cache", "private")}

_SQLITE_MAGIC = b"SQLite format 3\0"
# SQLite treats a shorter file as an empty database.
_PLACEHOLDER_BYTES_MIN = 2
_PLACEHOLDER = (
    b"This database is in a Quorlite cluster. To reach it, call quorlite.redirect() first, and\n"
    b"use Python's own module sqlite3. See: quorlite help python\n"
)

# The address and the options for each path.
_targets: dict[str, tuple[Location | None, dict[str, Any]]] = {}


def redirect(path: Location, database: Location | None = None, **options: Any) -> None:
    """Makes `sqlite3.connect(path)` connect to a cluster, for the rest of this process.

    `database` and the options, such as `password_file`, are those of `connect()`. Call this before
    importing the library that opens the file. The path must not hold a database, and gets a
    short text that keeps other drivers from creating one.
    """
    # An address in place of the path would match no call, so the data would silently stay local.
    if os.fsdecode(path).startswith(("http://", "https://", "unix:")) and database is None:
        raise ValueError("redirect() needs the path of a file first, and then the address")
    paths, _ = _parse(os.path.expanduser(path))
    if not paths:
        raise ValueError(f"redirect() needs the path of a file, not {path!r}")
    for name in options.keys() - _address.OPTIONS:
        raise TypeError(f"redirect() got an unexpected keyword argument {name!r}")
    if database is not None:
        # Some libraries swallow the errors of `connect()`, so a malformed address fails here.
        _address.parse(os.fsdecode(database))
    _reserve(paths[0])
    _install()
    _targets.update(dict.fromkeys(paths, (database, options)))


def _reserve(path: str) -> None:
    """Makes sure that the path holds a placeholder, which may be that of `quorlite sqlite3`."""
    start = _start_of(path)
    # SQLite would read the pages in these files instead of the placeholder.
    files = [name for name in (f"{path}-wal", f"{path}-journal") if _start_of(name)]
    if files := [path, *files] if start == _SQLITE_MAGIC else files:
        raise cannot_open(
            f"cannot redirect {path}, because other drivers could still write to the local "
            "database. Load it into the cluster (see: quorlite help compatibility), and then "
            f"move away {' and '.join(files)}"
        )
    if len(start) >= _PLACEHOLDER_BYTES_MIN:
        return
    try:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        # The file is not truncated, because another process may have just written the same.
        with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o644), "wb") as file:
            file.write(_PLACEHOLDER)
    except OSError as error:
        # No other driver of this user can write there either.
        if error.errno not in (errno.EACCES, errno.EPERM, errno.EROFS):
            raise cannot_open(f"cannot redirect {path}: {error}") from None


def _start_of(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read(len(_SQLITE_MAGIC))
    except FileNotFoundError:
        return b""
    except OSError as error:
        raise cannot_open(f"cannot redirect {path}: {error}") from None


@functools.cache
def _install() -> None:
    original = sqlite3.connect

    @functools.wraps(original)
    def choose(database: Any, *arguments: Any, **keywords: Any) -> Any:
        paths, parameters = _parse(database)
        path = _redirected(paths)
        if path is None:
            return original(database, *arguments, **keywords)
        for name, value in parameters - _PARAMETERS:
            raise sqlite3.NotSupportedError(f"a redirected file cannot have {name}={value}")
        address, options = _targets[path]
        # The library may have deleted the file, or a symlink may have changed.
        _reserve(path)
        connection = connect(address, *arguments, **keywords, **options)
        connection._open().is_read_only = _READ_ONLY in parameters
        return connection

    for module in (sqlite3, sqlite3.dbapi2):
        vars(module)["connect"] = choose
    sys.addaudithook(_refuse_local_open)


def _refuse_local_open(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "sqlite3.connect" and (path := _redirected(_parse(arguments[0])[0])):
        raise cannot_open(
            f"{path} is redirected to a cluster, but this call would open the local file. Call "
            "quorlite.redirect() before importing the library, and open it with sqlite3.connect()"
        )


def _redirected(paths: list[str]) -> str | None:
    return next((path for path in paths if path in _targets), None)


def _parse(database: Any) -> tuple[list[str], set[tuple[str, str]]]:
    """Returns the paths of the file, if there is one, and the parameters of a URI.

    Both the unresolved and the resolved path are returned, as a deployment may change a symlink.
    """
    try:
        name, parameters = os.fsdecode(database), set()
        # Many builds of SQLite accept a URI even without `uri=True`.
        if name.startswith("file:"):
            uri = urlsplit(name)
            name, parameters = unquote(uri.path), set(parse_qsl(uri.query))
        if name not in ("", ":memory:") and ("mode", "memory") not in parameters:
            return [str(Path(name).absolute()), os.path.realpath(name)], parameters
    except (TypeError, ValueError, OSError):
        # `sqlite3` reports a bad argument itself.
        pass
    return [], set()
