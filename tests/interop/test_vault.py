"""Real Vault: the life of the CA's keys and tokens, and Vault with us as storage and secrets engine."""

import contextlib
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev.ports import free_port
from proconsul.domain.mesh.ca.types import CAConfiguration
from proconsul.domain.options import DCSpecificRequest
from proconsul.mesh.ca.primary import sign_with_root
from proconsul.mesh.ca.provider import CaError
from proconsul.mesh.ca.vault_upkeep import maintain_keys
from tests.interop import mesh_ca_support
from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import OURS, THEIRS, Agents, needs_consul, until
from tests.interop.login_support import may_register
from tests.support.authority_support import Datacenter, accepted, made_primary, made_secondary
from tests.support.certs import TestAuthority
from tests.support.vault_support import GUIDE, Vault

pytestmark = [
    *needs_consul,
    pytest.mark.timeout(300),
    pytest.mark.deadline(60),
    pytest.mark.nightly,
]

(STORAGE_RULES,) = re.findall(r"```hcl\n(key_prefix[^`]*)", GUIDE.read_text(encoding="utf-8"))


@pytest.fixture(scope="module")
def vault(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Vault]:
    with Vault(tmp_path_factory.mktemp("ca") / "vault").running() as running:
        yield running


async def use(datacenter: Datacenter, config: dict[str, Any]) -> None:
    await datacenter.ca.update_configuration(CAConfiguration(provider="vault", config=config))
    await follow(datacenter, datacenter if datacenter.ca.is_primary else datacenter.remote)


async def follow(datacenter: Datacenter, primary: Datacenter) -> None:
    datacenter.config.identity.primary_datacenter = primary.datacenter
    if datacenter is primary:
        await primary.ca.initialize_primary()
    else:
        await datacenter.secondary_of(primary).adopt(await primary.roots(DCSpecificRequest()))
    await maintain_keys(datacenter.ca)


async def test_intermediates_are_replaced_when_due_or_lost_and_a_promotion_keeps_the_root(
    vault: Vault,
) -> None:
    dc1 = await made_primary()
    await use(dc1, vault.ca_config("a", "a1"))
    dc2 = await made_secondary(dc1)
    root = dc1.ca.active_root().root_cert
    await use(dc2, vault.ca_config("a", "a2"))
    renewals = (lambda: maintain_keys(dc1.ca), dc2.secondary_of(dc1).renew)
    for datacenter, mount, renew in zip((dc1, dc2), ("a1", "a2"), renewals, strict=True):
        vault.call(f"sys/mounts/{mount}", "DELETE")
        for days in (0, 200):
            before = datacenter.ca.active_root().signing_key_id
            datacenter.now_ns += days * 86400 * 10**9
            await renew()
            datacenter.now_ns = time.time_ns()
            await maintain_keys(datacenter.ca)
            assert datacenter.ca.active_root().signing_key_id != before
            assert accepted(*await datacenter.leaf(), root)
            assert len(vault.call(f"{mount}/keys?list=true")["data"]["keys"]) == 1
    for datacenter in (dc2, dc1):
        await follow(datacenter, dc2)
        assert accepted(*await datacenter.leaf(), root)
        assert datacenter.ca.previous_signer() is None
        [state] = datacenter.store.connect.signing_states()
        assert "PRIVATE KEY" not in state.private_key


async def test_a_promotion_does_not_bring_a_retired_root_back(vault: Vault) -> None:
    dc1 = await made_primary()
    await use(dc1, vault.ca_config("retired", "b1"))
    retired = dc1.ca.active_root().root_cert
    await use(dc1, vault.ca_config("b", "b1") | {"PrivateKeyType": "rsa", "PrivateKeyBits": 2048})
    assert accepted(*await dc1.leaf(), retired)
    dc2 = await made_secondary(dc1)
    await use(dc2, vault.ca_config("retired", "b2"))
    with pytest.raises(CaError, match="correct or confirm"):
        await follow(dc2, dc2)
    await use(dc2, vault.ca_config("fresh", "b2"))
    assert accepted(*await dc2.leaf(), dc1.roots_pem)
    await sign_with_root(dc2.ca, dc2.ca.active_root().id)
    assert accepted(*await dc2.leaf(), vault.call("fresh/cert/ca")["data"]["certificate"])


async def test_a_root_under_a_company_ca_and_the_escape_from_a_lost_vault(vault: Vault) -> None:
    for mount in ("company", "c", "c1"):
        vault.call(f"sys/mounts/{mount}", type="pki")
    company = vault.call("company/root/generate/internal", common_name="company")["data"]
    csr = vault.call("c/intermediate/generate/internal", common_name="mesh")["data"]["csr"]
    signed = vault.call("company/root/sign-intermediate", csr=csr, common_name="mesh", ttl="700h")
    vault.call("c/intermediate/set-signed", certificate="\n".join(signed["data"]["ca_chain"]))
    config = vault.ca_config("c", "c1")
    rules = """path "c/root/sign-intermediate" { capabilities = ["update"] }
               path "c1/*" { capabilities = ["create", "read", "update", "delete", "list"] }"""
    vault.call("sys/policy/c-c1", policy=rules)
    dc1 = await made_primary()
    await use(dc1, config)
    root = dc1.ca.active_root().root_cert
    assert company["certificate"] in root
    for datacenter in (dc1, await made_secondary(dc1)):
        assert accepted(*await datacenter.leaf(), root)
    with vault.sealed():
        with pytest.raises(CaError, match="ForceWithoutCrossSigning"):
            await dc1.rotate()
        forced = CAConfiguration(provider="consul", force_without_cross_signing=True)
        await dc1.ca.update_configuration(forced)
        assert dc1.ca.previous_signer()
        await sign_with_root(dc1.ca, dc1.ca.active_root().id)
        assert accepted(*await dc1.leaf(), dc1.ca.active_root().root_cert)


def test_a_server_starts_without_vault_and_renews_its_token(vault: Vault, tmp_path: Path) -> None:
    vault.call("sys/mounts/d", type="pki")
    config = vault.ca_config("d", "d1")
    leaf = "/v1/agent/connect/ca/leaf/"
    with contextlib.closing(Agents(tmp_path)) as agents:
        with vault.sealed():
            connect = {"enabled": True, "ca_provider": "vault", "ca_config": config}
            server = acl_ready(agents.server(OURS, "s1", connect=connect, **acls()))
            assert call_json(server, "PUT", "/v1/kv/a", "b")
        until(lambda: call_json(server, "GET", f"{leaf}web"))
        brief = {"Provider": "vault", "Config": vault.ca_config("d", "d1", ttl="8s")}
        call_json(server, "PUT", "/v1/connect/ca/configuration", brief)
        time.sleep(12)
        assert call_json(server, "GET", f"{leaf}db")
        assert "hvs." not in server.log() + call(server, "GET", "/v1/agent/self")[2]
        assert "Traceback" not in server.log()


def test_vault_stores_its_data_fails_over_and_hands_out_tokens(tmp_path: Path) -> None:
    files = TestAuthority(tmp_path).server("any", "dc1")
    tls = {
        "ca_file": files.ca,
        "cert_file": files.certificate,
        "key_file": files.key,
        "verify_outgoing": True,
    }
    with contextlib.closing(Agents(tmp_path)) as agents, contextlib.ExitStack() as active:
        server = agents.server(OURS, "s1", **tls, **acls())
        port = free_port()
        https = {"ports": {"dns": -1, "https": port}, "addresses": {"https": "127.0.0.1"}}
        agent = acl_ready(agents.client(OURS, "c1", server, **https, **tls, **acls(agent=MASTER)))

        def access(name: str, rules: str) -> dict[str, str]:
            call_json(agent, "PUT", "/v1/acl/policy", {"Name": name, "Rules": rules})
            token = call_json(agent, "PUT", "/v1/acl/token", {"Policies": [{"Name": name}]})
            return {"address": f"localhost:{port}", "scheme": "https", "token": token["SecretID"]}

        def ports(tag: str) -> list[int]:
            rows = call_json(agent, "GET", f"/v1/health/service/vault?passing&tag={tag}")
            return [row["Service"]["Port"] for row in rows]

        storage = {"consul": access("storage", STORAGE_RULES) | {"tls_ca_file": files.ca}}
        first = active.enter_context(Vault(tmp_path / "v1").running(storage=storage))
        first.call("sys/mounts/consul", type="consul")
        first.call(
            "consul/config/access",
            ca_cert=Path(files.ca).read_text(),
            **access("engine", 'acl = "write"'),
        )
        first.call("consul/roles/web", service_identities=["web"])
        lease = first.call("consul/creds/web")
        assert may_register(agent, lease["data"]["token"], "web")
        assert not may_register(agent, lease["data"]["token"], "db")
        second = Vault(tmp_path / "v2")
        second.token = first.token
        second.unseal_key = first.unseal_key
        with second.running(storage=storage):
            until(lambda: (ports("active"), ports("standby")) == ([first.port], [second.port]))
            active.close()
            until(lambda: ports("active") == [second.port], timeout_s=120)
            second.call("sys/leases/revoke", lease_id=lease["lease_id"], sync=True)
            assert call(server, "GET", "/v1/acl/token/self", token=lease["data"]["token"])[0] == 403


def test_a_secondary_of_consul_follows_a_root_in_vault(vault: Vault, tmp_path: Path) -> None:
    connect = {"enabled": True, "ca_provider": "vault", "ca_config": vault.ca_config("e", "e1")}
    with contextlib.closing(Agents(tmp_path)) as agents:
        one = agents.server(OURS, "s1", primary_datacenter="dc1", connect=connect)
        root = until(lambda: one.get("/v1/connect/ca/roots")["Roots"])[0]["RootCert"]
        in_dc2 = {"datacenter": "dc2", "primary_datacenter": "dc1", "retry_join_wan": [one.address]}
        two = agents.server(THEIRS, "s2", connect={"enabled": True}, **in_dc2)
        until(lambda: two.get("/v1/connect/ca/roots")["Roots"])
        assert mesh_ca_support.accepted(
            until(lambda: two.get("/v1/agent/connect/ca/leaf/web")), root
        )
