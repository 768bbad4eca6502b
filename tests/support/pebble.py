"""Runs Pebble, the test CA of Let's Encrypt, with a name server that gives one address for all names.

Pebble really validates the challenges. It forgets its accounts and creates a new root at each start.
"""

import json
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

from proconsul.dev.ports import free_ports
from tests.support import peers
from tests.support.certs import TestAuthority


class Pebble:
    """`with Pebble(tmp_path, http_port=port) as ca:` runs the CA until the block ends."""

    def __init__(
        self,
        directory: Path,
        *,
        http_port: int = 80,
        lifetime_s: int = 3600,
        host: str = "127.0.0.1",
        resolves_to: str = "127.0.0.1",
        prefix: Sequence[str] = (),
    ) -> None:
        """The CA listens on `host`, and validates all names at `resolves_to` and `http_port`.

        `prefix` precedes each command, such as `ip netns exec NAME`.
        """
        directory.mkdir(parents=True, exist_ok=True)
        port, management_port, dns_port, dns_management_port = free_ports(4)
        files = TestAuthority(directory, "pebble").issue("directory", [host])
        self.directory_url = f"https://{host}:{port}/dir"
        self.ca_file = Path(files.ca)
        """Verifies `directory_url`. The issued certificates have another root."""
        self.log = directory / "pebble.log"
        self._management = f"https://{host}:{management_port}"
        self._dns = f"{host}:{dns_port}"
        self._dns_management = f"{host}:{dns_management_port}"
        self._resolves_to = resolves_to
        self._prefix = prefix
        self._processes: list[subprocess.Popen[bytes]] = []
        self._config = directory / "pebble.json"
        settings = {
            "listenAddress": f"{host}:{port}",
            "managementListenAddress": f"{host}:{management_port}",
            "certificate": files.certificate,
            "privateKey": files.key,
            "httpPort": http_port,
            "certificateValidityPeriod": lifetime_s,
        }
        self._config.write_text(json.dumps({"pebble": settings}))

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Returns once the CA and the name server respond."""
        self._spawn(
            f"{peers.pebble()}-challtestsrv",
            f"-dns01={self._dns}",
            f"-management={self._dns_management}",
            *("-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="),
        )
        self._spawn(peers.pebble(), "-strict", f"-config={self._config}", f"-dnsserver={self._dns}")
        self.resolve_to(self._resolves_to)
        self._request(self.directory_url)

    def stop(self) -> None:
        while self._processes:
            process = self._processes.pop()
            process.kill()
            process.wait()

    def resolve_to(self, address: str) -> None:
        """Changes the IPv4 address of all names. With "", they have none."""
        self._resolves_to = address
        url = f"http://{self._dns_management}/set-default-ipv4"
        self._request(url, "--data", json.dumps({"ip": address}))

    def root_pem(self) -> str:
        """Returns the root of the certificates that were issued since the last start."""
        return self._request(f"{self._management}/roots/0")

    def entry(self, name: str, *hostnames: str) -> dict[str, Any]:
        """Returns an `acme-certificate` for this CA."""
        return {
            "Kind": "acme-certificate",
            "Name": name,
            "Hostnames": list(hostnames),
            "Directory": self.directory_url,
            "CABundle": self.ca_file.read_text(),
            "AgreeToTerms": True,
        }

    def _spawn(self, *command: str) -> None:
        # Each order is validated anew. Pebble still rejects 5% of all nonces on purpose.
        settings = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0", "PATH": os.environ["PATH"]}
        with self.log.open("ab") as log:
            self._processes.append(
                subprocess.Popen([*self._prefix, *command], env=settings, stdout=log, stderr=log)
            )

    def _request(self, url: str, *options: str) -> str:
        retries = ("--retry", "60", "--retry-delay", "1", "--retry-connrefused")
        curl = ("curl", "-fs", "--noproxy", "*", "--cacert", str(self.ca_file), *retries)
        return subprocess.check_output([*self._prefix, *curl, *options, url], text=True, timeout=90)
