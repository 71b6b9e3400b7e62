"""Parses a cluster address and its options.

Error messages never quote an address, because it may contain a password.
"""

from __future__ import annotations

import base64
import os
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

from ._errors import cannot_open

PORT = 4001

LOGIN_OPTIONS = frozenset({"user", "password", "password_file", "token"})
TLS_OPTIONS = frozenset({"ca_cert", "client_cert", "client_key", "insecure"})
OPTIONS = LOGIN_OPTIONS | TLS_OPTIONS | {"failover_timeout"}

_HOST = re.compile(r"(?:\[([0-9a-fA-F:.]+)\]|([\w.-]+))(?::(\d{1,5}))?", re.ASCII)
_URL = re.compile(r"(https?)://(?:([^/?]*)@)?([^/?]*)([^?]*)(?:\?(.*))?")
_BARE_NODES = re.compile(r"(?!file:)[^/,]+:\d+(,[^/,]+:\d+)*")


class Node(NamedTuple):
    """A host and its port, or the path of a Unix socket and None."""

    host: str
    port: int | None

    def __str__(self) -> str:
        if self.port is None:
            return self.host
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass
class Address:
    """The nodes of a cluster, with the login and connection options."""

    nodes: list[Node]
    uses_tls: bool = False
    prefix: str = ""
    options: dict[str, Any] = field(default_factory=dict, repr=False)

    def override(self, options: dict[str, Any]) -> None:
        """Applies the keywords of `connect()`. Changing the user discards the old credentials."""
        for name in options.keys() - OPTIONS:
            raise TypeError(f"connect() got an unexpected keyword argument {name!r}")
        given = {name: value for name, value in options.items() if value not in (None, "")}
        user = self.options.get("user")
        if given.keys() & (LOGIN_OPTIONS - {"user"}) or given.get("user", user) != user:
            for name in LOGIN_OPTIONS - {"user"}:
                self.options.pop(name, None)
        self.options.update(given)

    def path(self) -> str:
        """The beginning of each request's path, with a slash at both ends."""
        inner = quote(self.prefix.strip("/"), safe="/%:@+,=")
        return f"/{inner}/" if inner else "/"

    def authorization(self) -> str | None:
        """Returns the value of the `Authorization` header, or None if there is no login."""
        if token := self.options.get("token", "").strip():
            if not token.isprintable():
                raise cannot_open("the token has a control character")
            return f"Bearer {token}"
        user, password = self.options.get("user"), self.options.get("password")
        if "password_file" in self.options:
            password = read_text(Path(self.options["password_file"])).partition("\n")[0]
        if user is None and password is None:
            return None
        if user is None or password is None:
            raise cannot_open("a login needs a user and a password, or a token")
        return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def parse(text: str) -> Address:
    """Reads the first argument of `connect()`."""
    if text.startswith("unix:"):
        path, _, query = text.removeprefix("unix:").removeprefix("//").partition("?")
        return Address([socket_node(unquote(path))], options=_parse_query(query))
    if _BARE_NODES.fullmatch(text):
        text = f"http://{text}"
    # Each node may repeat the scheme of the first.
    first_scheme = re.escape(text.partition(":")[0])
    text = re.sub(rf"/?, *{first_scheme}://", ",", text)
    if url := _URL.fullmatch(text):
        scheme, login, hosts, prefix, query = url.groups()
        if "@" in prefix or "," in prefix:
            raise cannot_open("the address is malformed: write / in a password as %2F")
        options = _parse_query(query or "")
        if login:
            options.update(zip(("user", "password"), map(unquote, login.split(":", 1))))
        nodes = [parse_node(host.strip()) for host in hosts.split(",")]
        return Address(nodes, scheme == "https", prefix, options)
    if os.path.exists(text) and Path(text).is_socket():
        return Address([socket_node(text)])
    if "://" in text and not text.startswith(("file:", "sqlite:")):
        raise cannot_open("an address begins with http://, https:// or unix:")
    raise cannot_open(
        "unable to open database file: quorlite needs an address such as http://localhost:4001 "
        "or unix:/PATH, not a file name. To move a file in, see: quorlite help compatibility"
    )


def parse_node(text: str, default_port: int = PORT) -> Node:
    if found := _HOST.fullmatch(text):
        port = int(found[3] or default_port)
        if 0 < port < 1 << 16:
            return Node((found[1] or found[2]).lower(), port)
    raise cannot_open("the address is malformed: it should be like https://db1:4001,db2:4001")


def socket_node(path: str) -> Node:
    # Use an absolute path, because the working directory may change before a reconnect.
    return Node(os.path.abspath(path), None)


def read_text(path: Path) -> str:
    """Reads a UTF-8 or UTF-16 file, removing any byte order mark and normalising newlines."""
    try:
        content = path.read_bytes()
        text = content.decode(
            "utf-16" if content[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig"
        )
    except (OSError, UnicodeError) as error:
        raise cannot_open(f"cannot read {path}: {error}") from None
    return re.sub(r"\r\n?", "\n", text)


def _parse_query(query: str) -> dict[str, Any]:
    pairs = (pair.partition("=") for pair in query.split("&") if pair)
    options = {name: unquote(value) for name, _, value in pairs}
    if options.keys() - OPTIONS:
        raise cannot_open(f"an address accepts only the options {', '.join(sorted(OPTIONS))}")
    return options
