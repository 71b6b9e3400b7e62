"""Sends a request to one of the nodes, and reports for each failure whether it may have run.

Proxy settings are ignored. The only redirect that is followed is a 307 from HTTPS to HTTPS, with
which a follower names the leader if the link between them is unencrypted.
"""

from __future__ import annotations

import json
import os
import socket
import time
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any, Callable, TypeVar

from ._address import TLS_OPTIONS, Address
from ._errors import UNAVAILABLE, UNKNOWN, Failure, cannot_open
from ._http import Link, is_from_signal

if TYPE_CHECKING:
    from ssl import SSLContext

T = TypeVar("T")

# Enough for several elections, or for the restart of a single node.
_FAILOVER_SECONDS = 30.0

# The pause after all nodes have failed. An election takes a second or two.
PAUSE_SECONDS = 0.1

# How much of a proxy's error page a message quotes.
_QUOTED_BYTES_MAX = 500


class Unserved(Exception):
    """A request returned no result. It may have written only if the code is `UNKNOWN`."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.message)
        self.failure = failure


class Nodes:
    """The nodes of an address, with a socket to the one in use."""

    def __init__(self, address: Address) -> None:
        self.failover_seconds = float(address.options.get("failover_timeout", _FAILOVER_SECONDS))
        self.has_answered = False
        self.order = list(address.nodes)
        # Identifies this connection's running work for `kill`.
        self.tag = _random_name()
        # Called at intervals while `call` waits for a response.
        self.on_wait: Callable[[], None] | None = None
        self._prefix = address.path()
        self._link: Link | None = None
        if not address.uses_tls and address.options.keys() & TLS_OPTIONS:
            raise cannot_open("options for TLS need an address that begins with https://")
        self._tls = _tls_context(address.options) if address.uses_tls else None
        self._headers = (
            "User-Agent: quorlite-python\r\nContent-Type: application/json\r\n"
            f"X-QUORLITE-FOREIGN-KEYS: cluster\r\nX-QUORLITE-SENDER: {_random_name()}\r\n"
        )
        if authorization := address.authorization():
            self._headers += f"Authorization: {authorization}\r\n"

    def call(self, path: str, body: bytes, read: Callable[[Link], T], may_commit: bool) -> T:
        """Makes one attempt. If the node fails, the next attempt goes to another node."""
        link, was_open = self._link, self._link is not None
        try:
            if link is None:
                link = self._link = Link(self.order[0], self._tls, self._prefix)
            link.on_wait = self.on_wait
            headers = f"{self._headers}X-QUORLITE-TAG: {self.tag}\r\n"
            status = link.request("POST" if body else "GET", path, headers, body, may_commit)
            self.has_answered = True
            if status == 200:
                return read(link)
            if status == 307 and (leader := link.referred_node()):
                self.order = [leader, *(node for node in self.order if node != leader)]
                failure = Failure(UNAVAILABLE, f"{link.node} is not the leader")
            else:
                failure = _refusal(status, link)
            moves_on = status >= 500
        except (OSError, ValueError, LookupError) as error:
            if is_from_signal(error):
                self.close()
                raise
            why = error if isinstance(error, OSError) else f"the response is malformed ({error})"
            if getattr(error, "reason", None) == "WRONG_VERSION_NUMBER":
                why = "the node does not use TLS, so its address begins with http://"
            code = UNKNOWN if link and link.has_sent else UNAVAILABLE
            failure = Failure(code, f"{self.order[0]}: {why}")
            # A healthy node closes a socket that has been idle.
            moves_on = not was_open or isinstance(error, socket.timeout)
        except BaseException:
            self.close()
            raise
        self.close()
        if moves_on:
            self.order = self.order[1:] + self.order[:1]
        raise Unserved(failure)

    def kill(self, tag: str) -> bool:
        """Tries to kill the work with this tag, and returns whether it did. Thread-safe."""
        for node in self.order:
            with suppress(OSError), closing(Link(node, self._tls, self._prefix)) as link:
                link.is_patient = False
                return link.request("POST", f"kill?tag={tag}", self._headers) == 200
        return False

    def renew_tag(self) -> None:
        self.tag = _random_name()

    def detach(self) -> None:
        """Leaves the socket to a download, and renews the tag so that `kill` cannot abort it."""
        self._link = None
        self.renew_tag()

    def close(self) -> None:
        link, self._link = self._link, None
        if link:
            link.close()


class Attempts:
    """Paces the retries of a request. Every node is tried on a new socket, even after timeout."""

    def __init__(self, nodes: Nodes) -> None:
        self._round = len(nodes.order) + 1
        self._count = 0
        self._first_failure = 0.0

    def wait_for_next(self, seconds: float) -> bool:
        """Returns whether to retry: False once all nodes were tried and `seconds` have passed."""
        self._count += 1
        if self._count == 1:
            self._first_failure = time.monotonic()
        if self._count < self._round:
            return True
        if time.monotonic() - self._first_failure >= seconds:
            return False
        if self._count % self._round == 0:
            time.sleep(PAUSE_SECONDS)
        return True


def _random_name() -> str:
    return os.urandom(8).hex()


def _refusal(status: int, link: Link) -> Failure:
    body = b"".join(link.body())
    with suppress(ValueError, LookupError, TypeError):
        said = json.loads(body)
        # Only a node sends both keys. A gateway's error code does not indicate the outcome.
        if said["error"] == said["message"]:
            return Failure(said["code"], said["message"])
    text = body[:_QUOTED_BYTES_MAX].decode(errors="replace").strip()
    message = f"{link.node} has answered with status {status}: {text}"
    if status == 401:
        return Failure("UNAUTHORIZED", "the login is missing, wrong, or has no permission")
    if status == 404:
        advice = "check the address, which has a path only behind a proxy, and names no database"
        message = f"{link.node} has answered with status 404: {advice}"
    # A gateway may time out after it has passed the request on.
    if status < 500 and status != 408:
        return Failure("BAD_REQUEST", message, is_from_proxy=True)
    return Failure(UNKNOWN if link.has_sent else UNAVAILABLE, message)


def _tls_context(options: dict[str, Any]) -> SSLContext:
    # Imported lazily, because the module uses megabytes of memory.
    import ssl

    try:
        context = ssl.create_default_context(cafile=options.get("ca_cert"))
        if "client_cert" in options:
            context.load_cert_chain(options["client_cert"], options.get("client_key"))
    except OSError as error:
        files = [
            str(options[name]) for name in sorted(TLS_OPTIONS - {"insecure"}) if name in options
        ]
        raise cannot_open(f"cannot use {', '.join(files)} for TLS: {error}") from None
    if str(options.get("insecure")).lower() in ("true", "1"):
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context
