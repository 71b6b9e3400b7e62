"""Redirects a library that imports `sqlite3` directly to a cluster.

`sqlite3.connect` is replaced by a function that looks at the file name. Choosing by file, and not
by importing module, leaves all other databases local, including those of the same library.

Code that holds the original function, or that calls `sqlite3.Connection`, bypasses the replacement.
It would silently write to a local file, so an audit hook refuses to open a redirected path.
"""

from __future__ import annotations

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

# The parameters of a `file:` URI that ask for nothing but an ordinary connection.
_PLAIN_PARAMETERS = {("mode", "rw"), ("mode", "rwc"), ("cache", "private")}

# The address and the options for each path.
_targets: dict[str, tuple[Location | None, dict[str, Any]]] = {}


def redirect(path: Location, database: Location | None = None, **options: Any) -> None:
    """Makes `sqlite3.connect(path)` connect to a cluster, for the rest of this process.

    `database` and the options, such as `password_file`, are those of `connect()`. Call this before
    importing the library that opens the file. The file itself is neither read nor changed.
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
    _install()
    _targets.update(dict.fromkeys(paths, (database, options)))


@functools.cache
def _install() -> None:
    original = sqlite3.connect

    @functools.wraps(original)
    def choose(database: Any, *arguments: Any, **keywords: Any) -> Any:
        paths, parameters = _parse(database)
        path = _redirected(paths)
        if path is None:
            return original(database, *arguments, **keywords)
        for name, value in parameters - _PLAIN_PARAMETERS:
            raise sqlite3.NotSupportedError(f"a redirected file cannot have {name}={value}")
        address, options = _targets[path]
        return connect(address, *arguments, **keywords, **options)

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
