"""Finds the cluster as the `quorlite` command does: from the environment, then the config file.

The rules match the Rust module `client::connection::sources`. If the file specifies a host, its
login is used only for the hosts that it lists.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from ._address import PORT, TLS_OPTIONS, Address, Node, parse_node, read_text, socket_node
from ._errors import cannot_open

_SYSTEM_FILE = "/etc/quorlite/config"
_SERVICE_FILE = "/var/lib/quorlite/client.conf"

_LINE = re.compile(r"(?:--([^=\s]+)|-(\w))=?\s*(.*)")
_LONG_NAMES = {
    "H": "host",
    "p": "port",
    "s": "scheme",
    "P": "prefix",
    "a": "alternatives",
    "u": "user",
    "i": "insecure",
    "c": "ca_cert",
    "d": "client_cert",
    "k": "client_key",
}
_PATHS = ("password_file", "ca_cert", "client_cert", "client_key")


def load() -> Address:
    path = _find_file()
    file = _read_file(path) if path else {}
    address = _address_of(file)
    login = _login_of(file.get("user"))
    if "password_file" in file:
        login["password_file"] = file["password_file"]

    if host := os.getenv("QUORLITE_HOST") or os.getenv("RQLITE_HOST"):
        named_hosts = {node.host for node in address.nodes}
        address = _address_of({"host": host})
        if "host" in file and address.nodes[0].host not in named_hosts:
            login = {}

    given = _login_of(os.getenv("QUORLITE_USER"))
    if "password" in given:
        login = given
    elif given and given["user"] != login.get("user"):
        login.pop("password", None)
        login.update(given)

    address.prefix = file.get("prefix", "")
    address.options = login
    if address.uses_tls:
        address.options.update({name: file[name] for name in TLS_OPTIONS & file.keys()})
    return address


def _find_file() -> Path | None:
    named = os.getenv("QUORLITE_CONFIG")
    if named is not None:
        return Path(named) if named else None
    folder = os.getenv("XDG_CONFIG_HOME", "")
    if not os.path.isabs(folder):
        folder = os.path.expanduser("~/.config")
    for path in (Path(folder, "quorlite", "config"), Path(_SYSTEM_FILE)):
        try:
            path.stat()
        except (FileNotFoundError, NotADirectoryError):
            continue
        except OSError as error:
            # Do not fall back to the next file, which may specify another cluster.
            raise cannot_open(f"cannot read {path}: {error}") from None
        return path
    return Path(_SERVICE_FILE) if os.path.exists(_SERVICE_FILE) else None


def _read_file(path: Path) -> dict[str, str]:
    """Returns all options by long name, including those that only the command uses."""
    options: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, read_text(path).split("\n")), 1):
        if not line or line.startswith("#"):
            continue
        found = _LINE.fullmatch(line)
        if not found:
            raise cannot_open(f"{path}, line {number}: an option such as --host=db1 was expected")
        long, short, value = found.groups()
        name = long.replace("-", "_") if long else _LONG_NAMES.get(short, short)
        if name in _PATHS:
            value = str(path.absolute().parent / value)
        elif name == "insecure":
            value = value or "true"
        elif name == "alternatives" and name in options:
            value = f"{options[name]},{value}"
        options[name] = value
    return options


def _address_of(options: dict[str, str]) -> Address:
    host, port = options.get("host", "127.0.0.1"), options.get("port", str(PORT))
    scheme = options.get("scheme", "")
    if url := re.fullmatch(r"(?:(\w+):)?//(.*)", host):
        if scheme and url[1] not in (None, scheme):
            raise cannot_open("the client's --host and --scheme specify different schemes")
        scheme, host = url[1] or scheme, url[2]
    if scheme not in ("", "http", "https") or not port.isdecimal():
        raise cannot_open("the client's settings need the scheme http or https, and a port number")
    first = _node_of(host, int(port))
    if "port" in options and first.port not in (None, int(port)):
        raise cannot_open("the client's --host and --port specify different ports")
    others = [parse_node(node) for node in options.get("alternatives", "").split(",") if node]
    return Address([first, *others], scheme == "https")


def _node_of(host: str, port: int) -> Node:
    if host.startswith(("/", "./")):
        return socket_node(host)
    is_bare_ipv6 = host.count(":") > 1 and not host.startswith("[")
    return parse_node(f"[{host}]" if is_bare_ipv6 else host.removesuffix("/"), port)


def _login_of(text: str | None) -> dict[str, str]:
    return dict(zip(("user", "password"), text.split(":", 1))) if text else {}
