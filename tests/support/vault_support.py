"""A real Vault with TLS, and the policy of docs/how-to/integrations.md for the mesh's CA."""

import http.client
import json
import re
import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import Missing, until
from tests.support import peers
from tests.support.certs import TestAuthority

NAME = "server.vault.consul"
GUIDE = Path(__file__).parents[2] / "docs" / "how-to/integrations.md"


class Vault:
    """`connect` reaches the loopback interface of the machine on which it runs."""

    def __init__(
        self, home: Path, connect: Callable[..., socket.socket] = socket.create_connection
    ) -> None:
        home.mkdir()
        self.home = home
        self._connect = connect
        self.port = free_port()
        self.files = TestAuthority(home).server("any", "vault")
        self.address = f"https://127.0.0.1:{self.port}"
        self.token = ""
        self.unseal_key = ""
        self._active: Vault | None = None

    @contextmanager
    def running(self, prefix: Sequence[str] = (), **settings: Any) -> Iterator[Vault]:
        """Runs it unsealed, and kills it after the block."""
        cluster = f"127.0.0.1:{free_port()}"
        listener = {
            "address": f"127.0.0.1:{self.port}",
            "cluster_address": cluster,
            "tls_cert_file": self.files.certificate,
            "tls_key_file": self.files.key,
        }
        config = {
            "listener": {"tcp": listener},
            "storage": {"inmem": {}},
            "disable_mlock": True,
            "api_addr": self.address,
            "cluster_addr": f"https://{cluster}",
        }
        (self.home / "vault.json").write_text(json.dumps(config | settings))
        argv = [*prefix, peers.vault(), "server", f"-config={self.home}/vault.json"]
        with (
            (self.home / "log").open("ab") as log,
            subprocess.Popen(argv, stdout=log, stderr=log) as process,
        ):
            try:
                if not until(lambda: self.call("sys/init"), "Vault listens")["initialized"]:
                    created = self.call("sys/init", secret_shares=1, secret_threshold=1)
                    self.token = created["root_token"]
                    self.unseal_key = created["keys"][0]
                self.unseal()
                yield self
            finally:
                process.kill()

    def call(self, path: str, method: str = "", /, **body: Any) -> Any:
        """Sends a request with the root token, which must succeed."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.load_verify_locations(self.files.ca)
        with closing(http.client.HTTPConnection("127.0.0.1", self.port)) as connection:
            plain = self._connect(("127.0.0.1", self.port), 60)
            connection.sock = tls.wrap_socket(plain, server_hostname=NAME)
            method = method or ("POST" if body else "GET")
            headers = {"X-Vault-Token": self.token}
            connection.request(method, f"/v1/{path}", json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            text = response.read()
        if response.status >= 300:
            raise Missing(f"{path}: {text!r}")
        return json.loads(text or "null")

    def unseal(self) -> None:
        self.call("sys/unseal", key=self.unseal_key)
        if self._active is None:
            until(lambda: self.call("sys/mounts"), "Vault is active")

    def standby(self, home: Path) -> Vault:
        """Returns another node, which must run with the same storage."""
        other = Vault(home, self._connect)
        other.files = self.files
        other.unseal_key = self.unseal_key
        other._active = self
        return other

    @contextmanager
    def sealed(self) -> Iterator[None]:
        self.call("sys/seal", "POST")
        try:
            yield
        finally:
            self.unseal()

    def ca_config(
        self, root: str, own: str, *, approle: bool = False, ttl: str = "1h"
    ) -> dict[str, Any]:
        """Returns settings for these two mounts, with credentials that may use nothing else."""
        rules = "\n".join(re.findall(r'^path ".*', GUIDE.read_text(), re.MULTILINE))
        rules = rules.replace("connect-root", root).replace("connect-dc1", own)
        name = f"{root}-{own}"
        self.call(f"sys/policy/{name}", policy=rules)
        config = {
            "address": self.address,
            "ca_file": self.files.ca,
            "tls_server_name": NAME,
            "root_pki_path": root,
            "intermediate_pki_path": own,
        }
        if not approle:
            created = self.call("auth/token/create", policies=[name], period=ttl)
            return config | {"token": created["auth"]["client_token"]}
        role = f"auth/{name}/role/mesh"
        self.call(f"sys/auth/{name}", type="approle")
        self.call(role, token_policies=name, token_ttl=ttl, token_max_ttl=ttl)
        params = {
            "role_id": self.call(f"{role}/role-id")["data"]["role_id"],
            "secret_id": self.call(f"{role}/secret-id", "POST")["data"]["secret_id"],
        }
        return config | {"auth_method": {"type": "approle", "mount_path": name, "params": params}}
