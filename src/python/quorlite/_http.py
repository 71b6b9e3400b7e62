"""A minimal HTTP/1.1 client connection. Every failure is raised as an OSError.

`http.client` lacks two features that the driver needs. Waiting for `100 Continue` distinguishes a
socket that was already closed from a request with an unknown outcome. Resuming a read after a
timeout lets a statement run for as long as its node is alive.
"""

from __future__ import annotations

import re
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Callable

from ._address import Node
from ._progress import INTERVAL_SECONDS

if TYPE_CHECKING:
    from ssl import SSLContext

# After this many seconds of silence, the node is probed on a second socket with the same timeout.
SILENCE_SECONDS = 5.0

# The maximum size of one read or write, and of a response's headers.
_PIECE_BYTES = 64 << 10

# TCP keepalive detects a rebooted host, which the probe on a second socket would report as alive.
_KEEPALIVE = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 4}

_STATUS = re.compile(rb"http/1\.[01] (\d{3})")
_LENGTH = re.compile(rb"\ncontent-length: *(\d+)")
_CHUNKED = re.compile(rb"\ntransfer-encoding: *chunked")
_HTTPS_LOCATION = re.compile(rb"\nlocation: *https://\[?([^/\s\]]+)\]?:(\d+)/")
_CHUNK_SIZE = re.compile(rb"[0-9a-fA-F]+")


class Link:
    """A socket to one node. It can be reused once the previous response is fully read."""

    def __init__(self, node: Node, tls: SSLContext | None, prefix: str) -> None:
        self.node = node
        # Whether to keep waiting after a timeout, as long as the node answers probes.
        self.is_patient = True
        # Whether the node may have received the complete last request.
        self.has_sent = False
        # Called at intervals while a response is awaited.
        self.on_wait: Callable[[], None] | None = None
        self._tls = tls
        self._prefix = prefix
        self._host = "localhost" if node.port is None else str(node)
        self._head = self._buffer = b""
        self._socket = _open(node, tls)

    def request(
        self, method: str, path: str, headers: str, body: bytes = b"", asks_first: bool = False
    ) -> int:
        """Returns the status. With `asks_first`, waits for `100 Continue` before the body."""
        self.has_sent = False
        head = (
            f"{method} {self._prefix}{path} HTTP/1.1\r\nHost: {self._host}\r\n"
            f"{headers}Content-Length: {len(body)}\r\n"
        ).encode()
        # A node that refuses a large body closes the socket, which would hide its reason.
        if asks_first or len(body) > _PIECE_BYTES:
            self._send(head + b"Expect: 100-continue\r\n\r\n")
            if (status := self._await_continue()) >= 200:
                return status
        else:
            body = head + b"\r\n" + body
        self.has_sent = True
        self._send(body)
        while (status := self._read_head()) < 200:
            pass
        return status

    def body(self) -> Iterator[bytes]:
        """Yields the response in chunks."""
        if _CHUNKED.search(self._head):
            while size := int(_expect(_CHUNK_SIZE, self._read_until(b"\r\n"))[0], 16):
                yield from self._read(size)
                self._read_until(b"\r\n")
            while self._read_until(b"\r\n"):
                pass
        elif length := _LENGTH.search(self._head):
            yield from self._read(int(length[1]))
        else:
            raise ConnectionError("the response has no length")

    def referred_node(self) -> Node | None:
        """Returns the node in the response's `Location`, if both links use TLS."""
        is_direct = self._tls and self._prefix == "/"
        found = _HTTPS_LOCATION.search(self._head) if is_direct else None
        return Node(found[1].decode(), int(found[2])) if found else None

    def abort(self) -> None:
        """Shuts down the socket, which wakes any thread that is blocked reading it."""
        with suppress(OSError):
            # The TLS socket's own `shutdown` would discard state that the reader is using.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        """Sends nothing, so a child process may close its copy."""
        self._socket.close()

    def _await_continue(self) -> int:
        try:
            self._buffer += self._socket.recv(_PIECE_BYTES)
        except socket.timeout as silence:
            # Some proxies never send `100 Continue`.
            self._check_alive(silence)
            return 100
        return self._read_head()

    def _send(self, content: bytes) -> None:
        sent = 0
        while sent < len(content):
            try:
                sent += self._socket.send(content[sent : sent + _PIECE_BYTES])
            except socket.timeout as silence:
                self._check_alive(silence)

    def _read_head(self) -> int:
        self._head = self._read_until(b"\r\n\r\n").lower()
        return int(_expect(_STATUS, self._head)[1])

    def _read_until(self, end: bytes) -> bytes:
        while end not in self._buffer:
            if len(self._buffer) > _PIECE_BYTES:
                raise ConnectionError("the response has too long a head")
            self._buffer += self._receive()
        text, _, self._buffer = self._buffer.partition(end)
        return text

    def _read(self, size: int) -> Iterator[bytes]:
        while size:
            received = self._buffer or self._receive()
            piece, self._buffer = received[:size], received[size:]
            size -= len(piece)
            yield piece

    def _receive(self) -> bytes:
        while True:
            try:
                if received := self._receive_within_timeout():
                    return received
                raise ConnectionError("the node has closed the connection")
            except socket.timeout as silence:
                self._check_alive(silence)

    def _receive_within_timeout(self) -> bytes:
        if not self.on_wait:
            return self._socket.recv(_PIECE_BYTES)
        deadline = time.monotonic() + SILENCE_SECONDS
        self._socket.settimeout(INTERVAL_SECONDS)
        try:
            while True:
                try:
                    return self._socket.recv(_PIECE_BYTES)
                except socket.timeout as silence:
                    if time.monotonic() >= deadline or is_from_signal(silence):
                        raise
                self.on_wait()
        finally:
            self._socket.settimeout(SILENCE_SECONDS)

    def _check_alive(self, silence: OSError) -> None:
        if not self.is_patient or is_from_signal(silence):
            raise silence
        # A node that is stopping refuses new sockets, but still answers on this one.
        refusals = suppress(ConnectionError, FileNotFoundError)
        with refusals, closing(Link(self.node, self._tls, self._prefix)) as probe:
            probe.is_patient = False
            probe.request("GET", "v3", "")


def is_from_signal(error: BaseException) -> bool:
    """Whether a signal handler raised `error`. An alarm's TimeoutError resembles a socket's."""
    handlers = [getattr(signal.getsignal(it), "__code__", None) for it in signal.valid_signals()]
    call = error.__traceback__
    while call and call.tb_frame.f_code not in handlers:
        call = call.tb_next
    return call is not None


def _expect(pattern: re.Pattern[bytes], text: bytes) -> re.Match[bytes]:
    if found := pattern.match(text):
        return found
    raise ConnectionError("the response is not HTTP: check the scheme and the port")


def _open(node: Node, tls: SSLContext | None) -> socket.socket:
    if node.port is None:
        opened = socket.socket(socket.AF_UNIX)
    else:
        opened = socket.create_connection((node.host, node.port), SILENCE_SECONDS)
    try:
        if node.port is None:
            opened.settimeout(SILENCE_SECONDS)
            opened.connect(node.host)
            return opened
        opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _KEEPALIVE.items():
            if hasattr(socket, name):
                opened.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
        return tls.wrap_socket(opened, server_hostname=node.host) if tls else opened
    except BaseException:
        opened.close()
        raise
