"""A TCP proxy between the driver and a node that injects faults when it sees chosen bytes."""

from __future__ import annotations

import select
import socket
import socketserver
import threading
import urllib.request
from contextlib import suppress
from typing import Callable

from support import NodeTest

Change = Callable[[bytes], bytes]


class Relay(socketserver.ThreadingTCPServer):
    """The proxy. Each configured fault is injected once."""

    daemon_threads = True

    def __init__(self, address: str) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.port = int(address.split(":")[1])
        # All bytes that have reached the node.
        self.sent = b""
        # A request with these bytes does not reach the node.
        self.drop_request: bytes | None = None
        # A request with these bytes runs, but `instead` replaces its response.
        self.drop_response: bytes | None = None
        self.instead = b""
        # Runs before the client learns that its request or response is dropped.
        self.after_drop: Callable[[], object] = lambda: None
        # The body of the last dropped request.
        self.dropped = b""
        # A request with these bytes is sent twice, and gets the second response.
        self.repeat: bytes | None = None
        # The connection breaks after this many more bytes of responses.
        self.cut_after: int | None = None
        self.change: Change = bytes
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def forget_outcomes(self) -> None:
        """Imitates a leader whose log no longer reaches back to a request."""
        self.change = lambda piece: piece.replace(b'"committed"', b'"unknown"  ')

    def finish_request(self, request: object, client_address: object) -> None:
        assert isinstance(request, socket.socket)
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as node:
            while True:
                is_request = request in select.select([request, node], [], [])[0]
                if not (self.pass_request if is_request else self.pass_response)(request, node):
                    return

    def pass_request(self, client: socket.socket, node: socket.socket) -> bool:
        piece = client.recv(1 << 16)
        if self.drop_request and self.drop_request in piece:
            self.drop_request, self.dropped = None, piece.rpartition(b"\r\n\r\n")[2]
            self.after_drop()
            return False
        if self.repeat and self.repeat in piece:
            self.repeat = None
            body = piece.rpartition(b"\r\n\r\n")[2]
            urllib.request.urlopen(f"http://127.0.0.1:{self.port}/v3/pipeline", body).close()
        self.sent += piece
        node.sendall(piece)
        if self.drop_response and self.drop_response in piece:
            self.drop_response = None
            node.recv(1 << 16)
            self.after_drop()
            client.sendall(self.instead)
            return False
        return bool(piece)

    def pass_response(self, client: socket.socket, node: socket.socket) -> bool:
        piece = node.recv(1 << 16)
        if self.cut_after is not None:
            if self.cut_after < len(piece):
                piece, self.cut_after = piece[: self.cut_after], None
                client.sendall(piece)
                return False
            self.cut_after -= len(piece)
        client.sendall(self.change(piece))
        return bool(piece)


class RelayTest(NodeTest):
    """`db` goes through `relay`, and the table `t` is empty."""

    def setUp(self) -> None:
        super().setUp()
        self.db.execute("CREATE TABLE t (a)")
        self.relay = Relay(self.node.addresses[0])
        self.addCleanup(self.relay.close)
        self.db = self.connect(self.relay.url)
