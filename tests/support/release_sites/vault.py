"""Lets a real server move the mesh's CA into a real Vault, which the simulation cannot reach."""

import json
import shutil
import subprocess
import sys
import urllib.request
from pathlib import Path

from proconsul.dev.ports import free_port
from proconsul.dev.waiting import until
from tests.support.kept_records import state_in
from tests.support.vault_support import Vault

_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def write(directory: Path) -> None:
    """Writes the same files as `disks.save`. The server logs in by AppRole, and later by a password."""
    directory.mkdir()
    ports = {name: free_port() for name in ("http", "server", "serf_lan", "serf_wan")}
    settings = {"connect": {"enabled": True}, "ports": ports | {"dns": -1, "grpc_tls": -1}}
    (directory / "local.json").write_text(json.dumps(settings))
    command = [sys.executable, "-m", "proconsul.cli.main", "agent", "-server", "-bootstrap"]
    command += "-node=s1", "-bind=127.0.0.1", f"-data-dir={directory / 'data'}"
    command.append(f"-config-file={directory / 'local.json'}")

    def send(method: str, path: str, body: object = None) -> bytes:
        url = f"http://127.0.0.1:{ports['http']}/v1/{path}"
        data = None if body is None else json.dumps(body).encode()
        with _DIRECT.open(urllib.request.Request(url, data, method=method)) as response:
            return bytes(response.read())

    with (
        Vault(directory / "vault").running() as vault,
        subprocess.Popen(command, stdout=subprocess.DEVNULL) as agent,
    ):
        try:
            until(lambda: json.loads(send("GET", "connect/ca/roots"))["Roots"], accept=bool)
            config = vault.ca_config("root", "dc1", approle=True)
            send("PUT", "connect/ca/configuration", {"Provider": "vault", "Config": config})
            config["auth_method"] = _password_login(vault, policy="root-dc1")
            send("PUT", "connect/ca/configuration", {"Provider": "vault", "Config": config})
            reads = {"/v1/connect/ca/roots": json.loads(send("GET", "connect/ca/roots"))}
            index, state = state_in(send("GET", "snapshot"))
        finally:
            agent.kill()
    shutil.rmtree(vault.home)
    (directory / "state.bin").write_bytes(state)
    responses = {"index": index, "token": "", "reads": reads}
    (directory / "responses.json").write_text(json.dumps(responses, indent=1))


def _password_login(vault: Vault, policy: str) -> dict[str, object]:
    vault.call("sys/auth/userpass", type="userpass")
    vault.call("auth/userpass/users/mesh", password="fixture", token_policies=policy)
    return {"type": "userpass", "params": {"username": "mesh", "password": "fixture"}}
