"""Starts a separate node for each test database, and keeps tests away from all other nodes.

A cluster has only one database, and Django's tests empty the database that they use. No setting can
therefore point tests at an existing node. Like an in-memory SQLite database, a test node ends with
the process.
"""

from __future__ import annotations

import atexit
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.creation import BaseDatabaseCreation

import quorlite

from .. import _address, _http

# A spawned worker can recognise a test node only by this prefix in NAME.
_FOLDER_PREFIX = "quorlite-django-test-"

# Long enough for a single-board computer under load. A node that exits is detected immediately.
_START_SECONDS = 120
_PAUSE_SECONDS = 0.05

_FLAGS = {
    # Only the socket is used. The two addresses must be spelled differently.
    "-http-addr": "localhost:0",
    "-raft-addr": "127.0.0.1:0",
    # A test may be paused in a debugger.
    "-tx-idle-timeout": "0",
}

# Kills the node when standard input closes, which happens even if this process gets SIGKILL. $0 is
# the node's directory.
_SUPERVISOR = """
exec 3<&0
"$@" &
node=$!
(read -r _ <&3; kill -KILL "$node") &
wait "$node"
kill "$!" 2>/dev/null
rm -rf "$0"
"""


def is_test_node(name: object) -> bool:
    """Tells whether this NAME is the socket of a node that was started for tests."""
    return Path(str(name)).parent.name.startswith(_FOLDER_PREFIX)


def without_login(options: dict[str, Any]) -> dict[str, Any]:
    """Removes the login and TLS options, whose files may be missing where tests run."""
    live = _address.LOGIN_OPTIONS | _address.TLS_OPTIONS
    return {name: value for name, value in options.items() if name not in live}


def refuse_in_tests(alias: str) -> None:
    """Raises under a test runner, or in a test case of Django that runs without one."""
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    if state is None:
        return
    modules = (frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(None))
    if hasattr(state, "saved_data") or "django.test.testcases" in modules:
        raise ImproperlyConfigured(
            f"Tests may not use the live database {alias!r}. Let 'manage.py test' or "
            "pytest-django create a test database, and query it only in tests that ask for it."
        )


class _Node:
    """A new, empty node that serves a Unix socket."""

    def __init__(self, command: list[str], socket: Path) -> None:
        flags = [f"{flag}={value}" for flag, value in {**_FLAGS, "-http-socket": socket}.items()]
        self._socket, folder = socket, socket.parent
        with tempfile.TemporaryFile("a+") as log:
            self._supervisor = subprocess.Popen(
                ["sh", "-c", _SUPERVISOR, folder, *command, *flags, folder / "data"],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                # After Ctrl-C, Django finishes the running test.
                start_new_session=True,
            )
            atexit.register(self.stop)
            if not self._comes_up():
                self.stop()
                log.seek(0)
                raise ImproperlyConfigured(f"The node for tests has not started:\n{log.read()}")

    def _comes_up(self) -> bool:
        deadline = time.monotonic() + _START_SECONDS
        while self._supervisor.poll() is None and time.monotonic() < deadline:
            with suppress(quorlite.OperationalError):
                quorlite.connect(self._socket).close()
                return True
            time.sleep(_PAUSE_SECONDS)
        return False

    def load(self, database: bytes) -> None:
        with closing(_http.Link(_address.socket_node(str(self._socket)), None, "/")) as link:
            headers = "Content-Type: application/octet-stream\r\n"
            if link.request("POST", "db/load", headers, database) != 200:
                why = b"".join(link.body()).decode()
                raise quorlite.OperationalError(f"cannot clone the test database: {why}")

    def stop(self) -> None:
        atexit.unregister(self.stop)
        # Send a line instead of relying on EOF, because a forked worker may hold the pipe open.
        self._supervisor.communicate(b"\n")


class DatabaseCreation(BaseDatabaseCreation):
    """TEST["NAME"] and --keepdb have no effect. TEST["SERVER"] is the node's command, as a list."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._socket: Path | None = None
        self._nodes: dict[str, _Node] = {}

    def test_db_signature(self) -> tuple[str, ...]:
        return (__name__, self.connection.alias)

    def create_test_db(self, *args: Any, **kwargs: Any) -> Any:
        program = self._command()[0]
        if not shutil.which(program):
            raise ImproperlyConfigured(
                f"Tests run on a node of their own, but the program {program} is missing. "
                "Install it, or set TEST['SERVER'] of the database to ['/PATH/quorlited']."
            )
        self._socket = Path(tempfile.mkdtemp(prefix=_FOLDER_PREFIX), "socket")
        return super().create_test_db(*args, **{**kwargs, "keepdb": False})

    def _get_test_db_name(self) -> str:
        return str(self._socket)

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> None:
        self._start(self._get_test_db_name())

    def set_as_test_mirror(self, primary_settings_dict: dict[str, Any]) -> None:
        self.connection.close()
        super().set_as_test_mirror(primary_settings_dict)

    def get_test_db_clone_settings(self, suffix: str) -> dict[str, Any]:
        settings = self.connection.settings_dict
        socket = Path(settings["NAME"])
        return {**settings, "NAME": f"{socket.parent}-{suffix}/{socket.name}"}

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:
        name = self.get_test_db_clone_settings(suffix)["NAME"]
        Path(name).parent.mkdir(mode=0o700)
        self._start(name)
        with closing(quorlite.connect(self._get_test_db_name())) as source:
            self._nodes[name].load(source.serialize())

    def destroy_test_db(
        self,
        old_database_name: str | None = None,
        verbosity: int = 1,
        keepdb: bool = False,
        suffix: str | None = None,
    ) -> None:
        super().destroy_test_db(old_database_name, verbosity, False, suffix)

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        if node := self._nodes.pop(test_database_name, None):
            node.stop()

    def _command(self) -> list[str]:
        command = self.connection.settings_dict["TEST"].get("SERVER", "quorlited")
        return list(command) if isinstance(command, (list, tuple)) else [command]

    def _start(self, name: str) -> None:
        self._nodes[name] = _Node(self._command(), Path(name))
