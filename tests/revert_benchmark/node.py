"""A server and its client. scripts/bench/revert provides a network that has no other node."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

# The timeout in seconds for any command, long enough for a large revert by a debug build.
PATIENCE = 1800


@dataclass(frozen=True)
class Node:
    programs: Path
    folder: Path
    pid: int

    def run(self, *words: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.programs / "quorlite", *map(str, words)],
            cwd=self.folder,
            env={"HOME": str(self.folder), "TMPDIR": str(self.folder)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=PATIENCE,
        )

    def must(self, *words: object) -> str:
        done = self.run("-q", *words)
        if done.returncode:
            log = (self.folder / "node.log").read_text()[-1000:]
            raise RuntimeError(f"status {done.returncode} of {words}: {done.stdout}\n{log}")
        return done.stdout

    def newest_entry(self) -> int:
        return int(json.loads(self.must("history", "--json", "-n", 1).splitlines()[0])["entry"])

    def figure(self, file: str, name: str) -> int:
        words = Path(f"/proc/{self.pid}/{file}").read_text().split()
        return int(words[words.index(f"{name}:") + 1])

    def processor_seconds(self) -> float:
        user, system = Path(f"/proc/{self.pid}/stat").read_text().split()[13:15]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")

    def forget_peak_memory(self) -> None:
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")


@contextmanager
def running(programs: Path, folder: Path, *flags: str) -> Iterator[Node]:
    command = [str(programs / "quorlited"), "-fk", "-node-id", "shop", *flags, "data"]
    with (folder / "node.log").open("a") as log:
        server = subprocess.Popen(command, cwd=folder, env={}, stdout=log, stderr=log)
    try:
        node = Node(programs, folder, server.pid)
        node.must("ready", "--wait", "60s")
        yield node
    finally:
        server.terminate()
        server.wait(PATIENCE)
