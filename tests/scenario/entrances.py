"""Equivalent ways to do each task. Each function returns command lines for a step to pick."""

import json
from shlex import quote

from .hardware import DATA, Box


def curl(box: Box, route: str, options: str = "") -> str:
    command = f"curl -sS --fail-with-body {options}"
    if not box.path(f"{DATA}/setup").exists():
        return f"{command} 'localhost:4001{route}'"
    login = f'--cacert {DATA}/setup/ca.pem -u "admin:$(cat {DATA}/setup/owner.password)"'
    return f"{command} {login} 'https://localhost:4001{route}'"


def post(box: Box, route: str, body: object) -> str:
    return curl(box, route, f"-H 'Content-Type: application/json' -d {quote(json.dumps(body))}")


def write(box: Box, sql: str) -> list[str]:
    return [
        f'quorlite execute "{sql}"',
        f'quorlite execute --once "{sql}"',
        f'quorlite sqlite3 app.db "{sql}"',
        f'echo "BEGIN; {sql}; COMMIT;" | quorlite script -',
        f'echo "{sql};" | quorlite --batch',
        post(box, "/db/execute?fail", [sql]),
    ]


def back_up(box: Box, file: str) -> list[str]:
    return [
        f"quorlite backup -o {file}",
        f"quorlite sqlite3 app.db '.backup {file}'",
        f"echo '.backup {file}' | quorlite --batch",
        curl(box, "/db/backup", f"-o {file}"),
    ]


def load(box: Box, file: str) -> list[str]:
    return [
        f"quorlite restore --yes {file}",
        f"quorlite restore - < {file}",
        f"quorlite sqlite3 app.db '.restore {file}'",
        f"echo '.restore {file}' | quorlite --batch",
        curl(box, "/db/load", f"-X POST -T {file}"),
    ]


def undo(box: Box) -> list[str]:
    # The logger may have written since the restore, so a script must name its entry.
    entry = json.loads(box.must("quorlite undo --dry-run --json").out)["entry"]
    return [f"quorlite undo --entry {entry}", curl(box, f"/db/undo?index={entry}", "-X POST")]


def back_up_now(box: Box) -> list[str]:
    return ["quorlite backups now", curl(box, "/backups", "-X POST")]


def step_down(box: Box, successor: str) -> list[str]:
    return [f"quorlite stepdown {successor} --wait", post(box, "/leader?wait", {"id": successor})]
