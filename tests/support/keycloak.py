"""Runs Keycloak on loopback with HTTPS, and signs people in at its login page."""

import html
import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import requests

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import until
from proconsul.net import trust
from tests.support import peers
from tests.support.certs import TestAuthority

PASSWORD = "password"


class Keycloak(NamedTuple):
    issuer: str
    ca_file: str

    def sign_in(self, auth_url: str, user: str) -> str:
        """Returns the address to which Keycloak sends the browser, with a code or an error."""
        with requests.Session() as browser:
            browser.trust_env = False
            browser.verify = self.ca_file
            # Like a browser, this context accepts certificates without key IDs.
            context = trust.client_context([Path(self.ca_file).read_text()])
            browser.get_adapter(auth_url).init_poolmanager(1, 1, ssl_context=context)
            page = browser.get(auth_url, allow_redirects=False, timeout=60)
            if not page.is_redirect:
                (action,) = re.findall(r'<form[^>]* action="([^"]+)"', page.text)
                form = {"username": user, "password": PASSWORD}
                page = browser.post(html.unescape(action), form, allow_redirects=False, timeout=60)
            return page.headers["Location"]


@contextmanager
def keycloak(path: Path, realm: dict[str, Any]) -> Iterator[Keycloak]:
    """Yields when the realm is served. Keycloak writes into its own directory, so a copy of it runs."""
    home = shutil.copytree(peers.keycloak(), path)
    files = TestAuthority(home).issue("keycloak", ["127.0.0.1"])
    (home / "data/import").mkdir(parents=True)
    (home / f"data/import/{realm['realm']}-realm.json").write_text(json.dumps(realm))
    port = free_port()
    command = [
        home / "bin/kc.sh", "start-dev", "--import-realm", "--cache=local",
        "--http-host=127.0.0.1", f"--http-port={free_port()}", f"--https-port={port}",
        f"--https-certificate-file={files.certificate}", f"--https-certificate-key-file={files.key}",
    ]  # fmt: skip
    log = home / "log"

    def has_started() -> bool:
        if process.poll() is not None:
            raise RuntimeError(log.read_text())
        return "Listening on" in log.read_text()

    with (
        log.open("wb") as output,
        subprocess.Popen(command, stdout=output, stderr=output, process_group=0) as process,
    ):
        try:
            until(has_started, timeout_s=600, accept=bool)
            yield Keycloak(f"https://127.0.0.1:{port}/realms/{realm['realm']}", files.ca)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
