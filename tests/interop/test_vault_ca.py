"""Real Vault as the mesh's CA, through a client agent with TLS and default deny."""

from copy import replace
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from proconsul.domain.mesh.ca.anchors import AnchorSet, TrustAnchor, machine_marker
from proconsul.domain.mesh.ca.types import CAConfiguration
from proconsul.domain.mesh.ca.vault_config import parse_vault
from proconsul.mesh.ca.leaf_request import LeafRequest, signing_request
from proconsul.pki.anchors import bundle
from proconsul.pki.mesh_keys import generate
from tests.interop.acl_support import MASTER, call, call_json
from tests.interop.agent_support import until
from tests.interop.login_support import secure_client
from tests.interop.mesh_ca_support import accepted
from tests.support import authority_support
from tests.support.authority_support import Datacenter, made_primary, made_secondary
from tests.support.vault_support import Vault

pytestmark = [pytest.mark.peer, pytest.mark.deadline(60), pytest.mark.ci]

CONFIG = "/v1/connect/ca/configuration"
LEAF = "/v1/agent/connect/ca/leaf/"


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
            ({"auth_method": unreadable}, "cannot read the credentials of the auth method"),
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
        rekeyed = {"Provider": "vault", "Config": config | {"PrivateKeyBits": 384}}  # Consul #10331
        assert "without changing RootPKIPath" in call(agent, "PUT", CONFIG, rekeyed)[2]
        with vault.sealed():
            assert "Vault is sealed" in call(agent, "GET", f"{LEAF}late")[2]
        vault.call("sys/leases/revoke-prefix/auth/root-dc1", sync=True)
        assert accepted(until(lambda: call_json(agent, "GET", f"{LEAF}late")), root())
        rotate("consul", {})


async def test_the_same_settings_write_nothing_unless_vault_has_another_root(
    tmp_path: Path,
) -> None:
    """Consul #12298. Each write of the roots wakes all agents."""
    with Vault(tmp_path / "vault").running() as vault:
        dc1 = await made_primary()
        for datacenter in (await made_secondary(dc1), dc1):
            settings = vault.ca_config("root", datacenter.datacenter)
            config = CAConfiguration(provider="vault", config=settings)
            authority = datacenter.ca
            await authority.update_configuration(config)
            stored = authority.config
            root = authority.active_root()
            await authority.update_configuration(config)
            assert (authority.config, authority.active_root()) == (stored, root)
        vault.call("sys/mounts/root", "DELETE")
        await dc1.ca.update_configuration(replace(config, force_without_cross_signing=True))
        assert dc1.ca.active_root().id != root.id


async def test_anchors_exclude_the_holders_and_markers_that_vault_has_signed(
    tmp_path: Path,
) -> None:
    with Vault(tmp_path / "vault").running() as vault:
        dc1 = await made_primary()
        await dc1.ca.update_configuration(
            CAConfiguration(provider="vault", config=vault.ca_config("root", "dc1"))
        )
        of_dc2 = await (await made_secondary(dc1)).leaf()
        marker = machine_marker("dc1.0", "stolen")
        key, csr = signing_request(LeafRequest("dc1", "web"), dc1.ca.provider().trust.host)
        marked = await dc1.signer.sign(await dc1.signer.check(csr), (marker,)), key
    root = (TrustAnchor(dc1.ca.active_root().root_cert),)
    for anchors, kept, ended in (
        (AnchorSet(root, excluded_holders=("dc2.0",)), marked, of_dc2),
        (AnchorSet(root, excluded_markers=(marker,)), of_dc2, marked),
    ):
        assert authority_support.accepted(*kept, bundle(anchors))
        assert not authority_support.accepted(*ended, bundle(anchors))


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


async def test_the_leader_logs_in_by_password_certificate_or_jwt(tmp_path: Path) -> None:
    """Consul #11573, #16262, #16266. The login of Kubernetes has the same fields as that of a JWT."""
    key = generate()
    file = tmp_path / "jwt"
    file.write_text(
        jwt.encode({"sub": "s1", "nbf": 1, "exp": 2**32}, jwt.Key.load(key, "ES256")) + "\n"
    )
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
    with Vault(tmp_path / "vault").running() as vault:
        for kind in ("userpass", "cert", "jwt"):
            vault.call(f"sys/auth/{kind}", type=kind)
        vault.call("auth/userpass/users/mesh", password="p")
        vault.call("auth/cert/certs/mesh", certificate=Path(vault.files.ca).read_text())
        vault.call("auth/jwt/config", jwt_validation_pubkeys=[public], jwt_supported_algs=["ES256"])
        vault.call("auth/jwt/role/r", role_type="jwt", user_claim="sub", bound_subject="s1")
        config = vault.ca_config("root", "dc1")
        config |= {"token": "", "cert_file": vault.files.certificate, "key_file": vault.files.key}

        async def log_in(kind: str, mount: str = "", **params: str) -> None:
            own = config | {"auth_method": {"type": kind, "mount_path": mount, "params": params}}
            assert (
                await Datacenter(**own).ca.vault_keys.client(parse_vault(own).access).renew_token()
            )

        await log_in("userpass", username="mesh", password="p")
        await log_in("cert")
        await log_in("jwt", role="r", path=str(file))
        await log_in("kubernetes", "jwt", role="r", token_path=str(file))
