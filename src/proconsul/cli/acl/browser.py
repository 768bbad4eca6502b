"""Sends a person to her provider, and gets the code with which it sends her back (RFC 8252, section 7.3).

A browser on this machine brings the code to a port on loopback. A browser elsewhere cannot reach that port,
so she copies the URL from its address bar to the terminal. The code is useless without this command's nonce.
"""

import os
import queue
import threading
import webbrowser
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import override

from proconsul.cli.command import err
from proconsul.domain.acl.oidc import SIGN_IN_S
from proconsul.domain.acl.redirects import SignInUrl, checked_auth_url
from proconsul.runtime.portable import IS_MACOS
from proconsul.util.command_errors import CommandError


class Redirects:
    """Waits for the redirect that ends one sign-in. Redirects with another `state` are ignored."""

    def __init__(self, auth_url: str) -> None:
        """Raises `CommandError` if the address is not safe to print and to open."""
        self._auth_url = checked_auth_url(auth_url)
        self.state = SignInUrl.parse(auth_url).state
        self._found = queue.SimpleQueue[SignInUrl | None]()

    def offer(self, url: str) -> bool:
        """Returns True if the address ends this sign-in. Any thread may call this."""
        found = SignInUrl.parse(url)
        if is_ours := found.state == self.state:
            self._found.put(found)
        return is_ours

    def await_code(self, host: str, port: int) -> str:
        """Tells the person what to do, and returns the code. Raises `CommandError`."""
        with _listening(host, port, self) as is_listening:
            err(f"Sign in at this address:\n\n    {self._auth_url}\n")
            err("If your browser is on another machine, it ends at a page that does not load.")
            err("Paste the address of that page here:")
            threading.Thread(target=self._read_input, args=[is_listening], daemon=True).start()
            if IS_MACOS or {"BROWSER", "DISPLAY", "WAYLAND_DISPLAY"} & {*os.environ}:
                threading.Thread(target=webbrowser.open, args=[self._auth_url], daemon=True).start()
            try:
                found = self._found.get(timeout=SIGN_IN_S)
            except queue.Empty:
                raise CommandError(f"Nobody signed in within {SIGN_IN_S // 60} minutes") from None
        if found is None:
            raise CommandError(
                "The input has ended: give a free port as -oidc-callback-listen-addr"
            )
        return found.code()

    def _read_input(self, is_listening: bool) -> None:
        # A thread that waits in the buffered `sys.stdin` would abort the interpreter at its exit.
        with open(0, "rb", buffering=0, closefd=False) as lines:
            for line in lines:
                if self.offer(line.decode(errors="replace")):
                    return
                err("That is not the address of this sign-in. It contains `state=`. Try again:")
        if not is_listening:
            self._found.put(None)


@contextmanager
def _listening(host: str, port: int, redirects: Redirects) -> Iterator[bool]:
    """Yields False if the port is taken, as it is while a colleague signs in on the same machine."""

    class RedirectHandler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            is_ours = redirects.offer(self.path)
            self.send_response(200 if is_ours else 404)
            self.send_header("Content-Type", "text/plain")
            self.end_headers()
            page = b"Return to your terminal." if is_ours else b"This sign-in is unknown."
            self.wfile.write(page)

        @override
        def log_message(self, *_: object, **__: object) -> None:
            """Prints nothing, because the request has the code."""

    class RedirectServer(ThreadingTCPServer):
        allow_reuse_address = True
        daemon_threads = True

    try:
        server = RedirectServer((host, port), RedirectHandler)
    except OSError as error:
        err(f"==> Cannot listen at {host}:{port} ({error.strerror}), so paste the address below.")
        yield False
        return
    with server:
        threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
        try:
            yield True
        finally:
            server.shutdown()
