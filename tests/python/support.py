"""Runs real nodes on 127.0.0.1 for the tests. QUORLITED specifies the server executable."""

from __future__ import annotations

import atexit
import functools
import json
import os
import socket
import subprocess
import sys
import tempfile
import textwrap
import time
import unittest
import urllib.request
from collections.abc import Sequence
from contextlib import closing, suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any, Callable, TypeVar

import quorlite

T = TypeVar("T")

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_SECONDS = 120

# These flags keep a stalled test from losing its transaction.
PATIENT = ("-tx-blocking-idle-timeout", "0", "-tx-blocking-timeout", "0")

# The range and the reservations are those of tests/support/ports.rs.
PORTS = range(10_000, 20_000, 100)

# Keep the tests from connecting to the developer's own cluster.
os.environ.update(QUORLITE_CONFIG="", QUORLITE_HOST="", RQLITE_HOST="", QUORLITE_USER="")
os.environ["no_proxy"] = "127.0.0.1"

# A node that stalls on a loaded machine must not count as dead.
quorlite._http.SILENCE_SECONDS = DEADLINE_SECONDS
# The same for a program that a test starts.
PATIENT_DRIVER = f"quorlite._http.SILENCE_SECONDS = {DEADLINE_SECONDS}"


def eventually(attempt: Callable[[], T | None]) -> T:
    """Repeats an attempt until it returns something true."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError, HTTPException):
            if result := attempt():
                return result
        time.sleep(0.05)
    raise TimeoutError("the awaited state has not come")


def fetch(url: str) -> Any:
    with urllib.request.urlopen(url, timeout=DEADLINE_SECONDS) as response:
        return json.load(response)


def reserve_ports(count: int) -> tuple[socket.socket, list[int]]:
    for first in PORTS:
        ports = list(range(first, first + count))
        reservation = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        with suppress(OSError):
            # Reserve first, since probing another test's port could keep its node from starting.
            reservation.bind(f"\0quorlite-test-ports-{first}")
            for port in ports:
                socket.create_server(("127.0.0.1", port)).close()
            return reservation, ports
        reservation.close()
    raise OSError("no block of ports is free")


class Cluster:
    """Nodes that run inside `with`. `url` names all of them, and `addresses` each `host:port`."""

    def __init__(self, size: int = 1, flags: Sequence[str] = PATIENT) -> None:
        self.flags = list(flags)
        self.scratch = tempfile.TemporaryDirectory(prefix="quorlite-python-")
        self.folder = Path(self.scratch.name)
        self.reservation, ports = reserve_ports(2 * size)
        addresses = [f"127.0.0.1:{port}" for port in ports]
        self.addresses, self.raft = addresses[:size], addresses[size:]
        self.url = "http://" + ",".join(self.addresses)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Cluster:
        try:
            for number in range(len(self.addresses)):
                self.start(number)
            self.leader()
        except BaseException:
            for log in sorted(self.folder.glob("*.log")):
                print(log.read_text()[-2000:], file=sys.stderr)
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for number in list(self.nodes):
            self.kill(number)
        self.reservation.close()
        self.scratch.cleanup()

    def start(self, number: int, *verb: str) -> None:
        # The kernel kills the node when the thread that started it exits.
        command = ["setpriv", "--pdeathsig", "KILL", os.environ["QUORLITED"], *verb]
        command += ["-node-id", str(number)]
        command += ["-http-addr", self.addresses[number], "-raft-addr", self.raft[number]]
        if len(self.raft) > 1:
            command += ["-bootstrap-expect", str(len(self.raft)), "-join", ",".join(self.raft)]
        command += [*self.flags, str(self.folder / str(number))]
        with (self.folder / f"{number}.log").open("ab") as log:
            self.nodes[number] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def kill(self, number: int) -> None:
        node = self.nodes.pop(number)
        node.kill()
        node.wait()

    def leader(self) -> int:
        """Waits until all running nodes follow one leader, and returns its number."""

        def agreed() -> list[int] | None:
            assert all(node.poll() is None for node in self.nodes.values()), "a node has ended"
            urls = {number: f"http://{self.addresses[number]}" for number in self.nodes}
            states = {it: fetch(f"{url}/status?key=store.raft") for it, url in urls.items()}
            if len({state["term"] for state in states.values()}) > 1:
                return None
            return [number for number, state in states.items() if state["state"] == "Leader"]

        return eventually(agreed)[0]

    def kill_leader(self) -> None:
        """Kills the leader, starts it again, and waits for the next one."""
        number = self.leader()
        self.kill(number)
        self.start(number)
        self.leader()

    def connect(self, **keywords: Any) -> quorlite.Connection:
        return quorlite.connect(self.url, **{"failover_timeout": DEADLINE_SECONDS, **keywords})

    def empty(self) -> None:
        """Drops all tables and views."""
        listing = """SELECT format('DROP %s IF EXISTS "%w";', type, name) FROM sqlite_schema
            WHERE type IN ('table', 'view') AND name NOT GLOB 'sqlite_*'"""
        with closing(self.connect()) as db:
            if drops := "".join(drop for (drop,) in db.execute(listing)):
                db.executescript(f"BEGIN; {drops} COMMIT")


@functools.cache
def shared_node() -> Cluster:
    """Returns the node shared by all tests. It has no elections that could lose a transaction."""
    node = Cluster().__enter__()
    atexit.register(node.__exit__)
    return node


class NodeTest(unittest.TestCase):
    """A test with the shared node, an empty database, and the connection `db`."""

    def setUp(self) -> None:
        self.node = shared_node()
        self.node.empty()
        self.db = self.connect()

    def connect(self, url: str | None = None, **keywords: Any) -> quorlite.Connection:
        db = quorlite.connect(url, **keywords) if url else self.node.connect(**keywords)
        self.addCleanup(db.close)
        return db

    def committed(self, sql: str = "SELECT * FROM t ORDER BY 1") -> list[Any]:
        """The first column, as another connection sees it."""
        with closing(self.node.connect()) as db:
            return [row[0] for row in db.execute(sql)]


class ProgramTest(NodeTest):
    """A test that runs programs in an empty directory."""

    def setUp(self) -> None:
        super().setUp()
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.directory = Path(scratch.name)

    def run_program(self, text: str) -> list[str]:
        """Returns the lines that the program prints. It finds the node's address in `URL`."""
        start = f"import os, pathlib, sqlite3, quorlite\n{PATIENT_DRIVER}\n"
        command = [sys.executable, "-c", f"{start}URL = {self.node.url!r}\n{textwrap.dedent(text)}"]
        output = subprocess.check_output(command, cwd=self.directory, timeout=DEADLINE_SECONDS)
        return output.decode().splitlines()
