"""Real Vault as the mesh's CA, through a client agent with TLS and default deny."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from acl_support import MASTER, call, call_json
from agent_support import until
from login_support import secure_client
from mesh_ca_support import accepted
from vault_support import Vault

pytestmark = pytest.mark.peer

CONFIG, LEAF = "/v1/connect/ca/configuration", "/v1/agent/connect/ca/leaf/"


def test_the_root_moves_to_vault_and_back(tmp_path: Path) -> None:
    with (
        Vault(tmp_path / "vault").running() as vault,
        secure_client(tmp_path, connect={"enabled": True}) as agent,
    ):

        def root() -> str:
            roots = call_json(agent, "GET", "/v1/connect/ca/roots")["Roots"]
            return str(next(row["RootCert"] for row in roots if row["Active"]))

        def rotate(provider: str, config: dict[str, Any]) -> None:
            before = root()
            call_json(agent, "PUT", CONFIG, {"Provider": provider, "Config": config})
            leaf = call_json(agent, "GET", f"{LEAF}under_{provider}")
            assert root() != before
            assert accepted(leaf, before)
            assert accepted(leaf, root())

        config = vault.ca_config("root", "dc1", approle=True)
        stealing = {"type": "approle", "params": {"role_id_file_path": "/etc/passwd"}}
        unreadable = {"type": "approle", "params": {"role_id_file_path": "/run/secrets/vault/none"}}
        for wrong, message in (
            ({"tls_server_name": "other"}, "certificate verify failed"),
            ({"ca_file": ""}, "certificate verify failed"),
            ({"ca_file": "", "ca_path": str(tmp_path / "none")}, "cannot load CAFile, CAPath"),
            ({"cert_file": vault.files.ca, "key_file": vault.files.key}, "cannot load CAFile"),
            ({"auth_method": unreadable}, "cannot read the credentials of AppRole"),
            ({"intermediate_pki_path": "other"}, "permission denied"),
            ({"auth_method": stealing}, "may not be read"),
            ({"auth_method": {"type": "aws"}}, '"aws" is not supported'),
        ):
            assert (
                message
                in call(agent, "PUT", CONFIG, {"Provider": "vault", "Config": config | wrong})[2]
            )
        rotate("vault", config)
        assert root().strip() == vault.call("root/cert/ca")["data"]["certificate"].strip()
        with vault.sealed():
            assert "Vault is sealed" in call(agent, "GET", f"{LEAF}late")[2]
        vault.call("sys/leases/revoke-prefix/auth/root-dc1", sync=True)
        assert accepted(until(lambda: call_json(agent, "GET", f"{LEAF}late")), root())
        rotate("consul", {})


def test_a_standby_redirects_to_the_active_node(tmp_path: Path) -> None:
    with secure_client(tmp_path, connect={"enabled": True}) as agent:
        storage = {"consul": {"address": f"{agent.address}:8500", "token": MASTER}}
        settings: dict[str, Any] = {
            "storage": storage,
            "disable_clustering": True,
            "cluster_addr": "",
        }
        with (
            Vault(tmp_path / "active").running(**settings) as active,
            active.standby(tmp_path / "standby").running(**settings) as standby,
        ):
            leader = until(
                lambda: (found := standby.call("sys/leader"))["leader_address"] and found
            )
            assert not leader["leader_cluster_address"]  # so it cannot forward requests
            config = active.ca_config("root", "dc1", approle=True) | {"address": standby.address}
            call_json(agent, "PUT", CONFIG, {"Provider": "vault", "Config": config})
            root = active.call("root/cert/ca")["data"]["certificate"]
            assert accepted(call_json(agent, "GET", f"{LEAF}web"), root)
