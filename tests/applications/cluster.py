"""A test cluster of three nodes on 127.0.0.1, with a users file.

When run as a program, it serves the JavaScript tests. Its arguments are flags for the nodes. Each
input line specifies a method of `Cluster`, whose result is printed as a line of JSON. The nodes are
stopped at the end of the input.
"""

import hashlib
import json
import os
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import closing
from http.client import HTTPException
from pathlib import Path
from typing import Any, Self, TypeVar

T = TypeVar("T")

TOKEN = "token-of-the-application"
USERS = [
    {
        "username": "app",
        "password": "password-of-the-application",
        "tokens": [hashlib.sha256(TOKEN.encode()).hexdigest()],
        "perms": ["query", "execute", "backup"],
    },
    {"username": "reader", "password": "password-of-the-reader", "perms": ["query"]},
    {"username": "node", "password": "password-of-the-nodes", "perms": ["all"]},
    {"username": "*", "perms": ["status", "ready"]},
]

DEADLINE_SECONDS = 120

# The range and the reservations are those of tests/support/ports.rs.
PORTS = range(10_000, 20_000, 100)


def eventually(attempt: Callable[[], T | None]) -> T:
    """Repeats an attempt until it returns something."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while True:
        failure = None
        try:
            if (result := attempt()) is not None:
                return result
        except (OSError, HTTPException) as error:
            failure = error
        if time.monotonic() > deadline:
            raise TimeoutError("the cluster is not ready") from failure
        time.sleep(0.05)


def fetch(url: str, body: object = None) -> bytes:
    data = None if body is None else json.dumps(body).encode()
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    request = urllib.request.Request(url, data, headers)
    with urllib.request.urlopen(request, timeout=DEADLINE_SECONDS) as response:
        return response.read()


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def reserve_ports(reservation: socket.socket, count: int) -> list[int]:
    for first in PORTS:
        free = [port for port in range(first, first + PORTS.step) if is_free(port)]
        if len(free) < count:
            continue
        try:
            reservation.bind(f"\0quorlite-test-ports-{first}")
        except OSError:
            continue
        return free[:count]
    raise OSError("no block of ports is free")


class Cluster:
    def __init__(self, flags: Sequence[str]) -> None:
        self.flags = flags
        self.scratch = tempfile.TemporaryDirectory(prefix="quorlite-applications-")
        self.folder = Path(self.scratch.name)
        self.reservation = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        addresses = [f"127.0.0.1:{port}" for port in reserve_ports(self.reservation, 6)]
        self.http, self.raft = addresses[:3], addresses[3:]
        self.urls = [f"http://{address}" for address in self.http]
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.term = 0
        self.had_election = False
        self.leader = self.follower = ""

    def __enter__(self) -> Self:
        (self.folder / "users.json").write_text(json.dumps(USERS))
        try:
            for number in range(3):
                self.start(number)
            self.settle()
        except BaseException:
            for log in sorted(self.folder.glob("*.log")):
                print(log.read_text()[-2000:], file=sys.stderr)
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes.values():
            node.kill()
            node.wait()
        self.reservation.close()
        self.scratch.cleanup()

    def start(self, number: int) -> None:
        # The kernel kills the node even if this process is killed.
        command = ["setpriv", "--pdeathsig", "KILL", os.environ["QUORLITED"]]
        command += ["-node-id", str(number), "-auth", str(self.folder / "users.json")]
        command += ["-http-addr", self.http[number], "-raft-addr", self.raft[number]]
        command += ["-bootstrap-expect", "3", "-join", ",".join(self.raft), "-join-as", "node"]
        command += [*self.flags, str(self.folder / str(number))]
        with (self.folder / f"{number}.log").open("ab") as log:
            self.nodes[number] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def states(self) -> list[dict[str, Any]]:
        return [json.loads(fetch(f"{url}/status?key=store.raft")) for url in self.urls]

    def settle(self) -> dict[str, object]:
        """Waits until all nodes agree on a leader and serve reads, and records the roles."""

        def agreed() -> list[dict[str, Any]] | None:
            states = self.states()
            roles = sorted(state["state"] for state in states)
            terms = {state["term"] for state in states}
            if roles != ["Follower", "Follower", "Leader"] or len(terms) > 1:
                return None
            for url in self.urls:
                fetch(f"{url}/v1/execute", {"stmt": {"sql": "SELECT 1"}})
            return states

        states = eventually(agreed)
        roles = [state["state"] for state in states]
        self.had_election |= self.term != states[0]["term"]
        self.term = states[0]["term"]
        self.leader = self.urls[roles.index("Leader")]
        self.follower = self.urls[roles.index("Follower")]
        return {"urls": self.urls, "leader": self.leader, "follower": self.follower, "token": TOKEN}

    def is_disturbed(self) -> bool:
        """Whether an unplanned election has occurred since `empty`, as on a stalled machine."""
        self.settle()
        return self.had_election

    def kill_leader(self) -> dict[str, object]:
        """Kills the leader, starts it again, and waits for the next one."""
        had_election = self.is_disturbed()
        number = self.urls.index(self.leader)
        self.nodes[number].kill()
        self.nodes[number].wait()
        self.start(number)
        nodes = self.settle()
        self.had_election = had_election
        return nodes

    def empty(self) -> dict[str, object]:
        """Drops all tables."""

        def drop() -> bool | None:
            self.settle()
            listing = "SELECT name FROM sqlite_schema WHERE type = 'table'"
            listing += " AND name NOT LIKE 'sqlite%'"
            answer = json.loads(fetch(f"{self.leader}/v1/execute", {"stmt": {"sql": listing}}))
            drops = [f'DROP TABLE "{row[0]["value"]}"' for row in answer["result"]["rows"]]
            if not drops:
                return True
            fetch(f"{self.leader}/db/execute", drops)
            return None

        eventually(drop)
        nodes = self.settle()
        self.had_election = False
        return nodes

    def run(self, test: Callable[[], None]) -> None:
        """Runs a test, and retries a failure only if an unplanned election occurred."""
        for attempts_left in reversed(range(5)):
            self.empty()
            try:
                return test()
            except Exception:
                if not attempts_left or not self.is_disturbed():
                    raise

    def audit_backup(self) -> dict[str, object]:
        """Takes a backup of the accounts in transfers.js, and checks it with plain SQLite."""
        file = self.folder / "backup.db"
        file.write_bytes(eventually(lambda: fetch(f"{self.follower}/db/backup?fmt=delete")))
        differences = """
            SELECT count(*) FROM accounts LEFT JOIN (
                SELECT account, sum(amount) AS moved FROM (
                    SELECT payee AS account, amount FROM transfers
                    UNION ALL SELECT payer, -amount FROM transfers)
                GROUP BY account) ON account = id
            WHERE balance != opening + coalesce(moved, 0)"""
        with closing(sqlite3.connect(file)) as copy:
            return {
                "integrity": copy.execute("PRAGMA integrity_check").fetchone()[0],
                "sum": copy.execute("SELECT sum(balance) FROM accounts").fetchone()[0],
                "unexplained": copy.execute(differences).fetchone()[0],
                "transfers": copy.execute("SELECT count(*) FROM transfers").fetchone()[0],
            }


def main() -> None:
    with Cluster(sys.argv[1:]) as cluster:
        for line in sys.stdin:
            print(json.dumps(getattr(cluster, line.strip())()), flush=True)


if __name__ == "__main__":
    main()
