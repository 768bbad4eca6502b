"""What goes to a branch, and what the centre makes of its responses (docs/design/branches.md)."""

import asyncio
import json

import pytest

from proconsul.domain.base import encode
from proconsul.domain.errors import NoLeaderError
from proconsul.server.operator.endpoints import BRANCH_USAGE_S
from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.wiretap import Wiretap, occurring

SELF = "/v1/acl/token/self"
WEB = {"ServiceIdentities": [{"ServiceName": "web"}]}
HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
ROUTER = {
    "Kind": "service-router",
    "Name": "web",
    "Routes": [{"Destination": {"RequestHeaders": {"Set": {"x-key": "planted-header"}}}}],
}


@starts_from(hub_and_branch)
def test_the_centre_manages_a_branch_without_a_real_secret(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    tap = Wiretap(federation, "dc2")
    token = s1.put("/v1/acl/token", WEB)
    real = token["SecretID"]
    printed = s1.run("acl token read -self -branch dc2 -format json", token=real)
    derived = json.loads(printed)["SecretID"]
    federation.until(lambda: t1.http("GET", SELF, token=derived))
    assert not s1.http("GET", SELF, token=derived)
    assert s1.get(f"{SELF}?dc=dc2", real)["SecretID"] == derived
    s1.run("kv put -datacenter dc2 price 119")
    query = {"Name": "q", "Token": real, "Service": {"Service": "consul"}}
    assert s1.http("POST", "/v1/query?dc=dc2", query)
    assert s1.get("/v1/query/q/execute?dc=dc2", "")["Nodes"]
    assert s1.http("GET", "/v1/snapshot?dc=dc2")
    for refused in (
        s1.http("PUT", "/v1/snapshot?dc=dc2", real.encode()),
        s1.http("POST", "/v1/acl/login?dc=dc2", {"AuthMethod": "a", "BearerToken": real}, ""),
        s1.http("PUT", f"/v1/acl/token/{token['AccessorID']}?dc=dc2", WEB),
        s1.http("PUT", "/v1/config?dc=dc2", HTTP),
    ):
        assert b"dc2 is a branch" in refused.body
    assert "omit the datacenter" in s1.try_run("intention create -datacenter dc2 a b").output
    secrets = {"real": real, "operator": federation.token, "derived": derived}
    assert [*tap.find({label: text.encode() for label, text in secrets.items()})] == ["derived"]
    assert not t1.http("GET", SELF, token=real)
    assert s1.http("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    federation.until(lambda: not t1.http("GET", SELF, token=derived), 5)


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_a_branch_has_a_whole_entry_only_while_it_is_named(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    s1.put("/v1/config", HTTP)
    for name, text in (("dc3", b"withheld"), ("dc2", b"planted"), ("", b"withheld")):
        s1.put("/v1/config", ROUTER | {"Meta": {"branches": name}})
        federation.until(lambda text=text: text in t1.http("GET", "/v1/config/service-router").body)
    assert "planted" not in str(s1.get("/v1/config/service-router/web?dc=dc2"))


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_hostile_responses_fail_only_their_own_requests(federation: Federation) -> None:
    s1 = federation["s1"]

    async def tamper(method: str, body: bytes) -> bytes:
        if method == "Operator.Usage":
            raise NoLeaderError
        return encode({"Padding": "x" * (9 << 20)}) if method == "KVS.Get" else body

    federation["t1"].tamper = tamper
    assert b"exceeds 8 MiB" in s1.http("GET", "/v1/kv/probe?dc=dc2").body
    assert [*s1.get("/v1/operator/usage?global")["Usage"]] == ["dc1"]
    assert s1.get("/v1/catalog/nodes?dc=dc2")


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_stalling_branches_delay_the_usage_only_once(federation: Federation) -> None:
    async def stall(method: str, body: bytes) -> bytes:
        if method == "Operator.Usage":
            await asyncio.Event().wait()
        return body

    for server in federation["t1"], *federation.add_branch("dc3", u1="server,gateway"):
        server.tamper = stall
    started_s = federation.now
    assert [*federation["s1"].get("/v1/operator/usage?global")["Usage"]] == ["dc1"]
    assert federation.now - started_s == pytest.approx(BRANCH_USAGE_S, abs=1)


@pytest.mark.nightly
def test_confinement_replaces_the_secrets_in_a_running_datacenter(federation: Federation) -> None:
    _, c1 = federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    federation.set_relays("dc1")
    real = c1.put("/v1/acl/token", WEB)["SecretID"]
    c1.put("/v1/config", HTTP)
    c1.put("/v1/config", ROUTER)
    query = {"Name": "q", "Token": real, "Service": {"Service": "consul"}}
    assert t1.http("POST", "/v1/query", query)
    secrets = {"web": real.encode(), "operator": federation.token.encode(), "header": b"planted"}

    def in_state() -> list[str]:
        snapshot = c1.http("GET", "/v1/snapshot?dc=dc2")
        assert snapshot
        return occurring(secrets, snapshot.body)

    federation.until(lambda: in_state() == [*secrets])
    c1.run("federation confine dc2")
    federation.branches.add("dc2")
    federation.until(lambda: not in_state())
    assert t1.get("/v1/query/q/execute", "")["Nodes"]
    assert b"is a branch" in c1.http("PUT", "/v1/acl/token?dc=dc2", WEB).body
    tap = Wiretap(federation, "dc2")
    assert c1.get("/v1/health/service/consul?dc=dc2&cached", real)
    assert c1.dig("consul.service.dc2.consul") == [t1.address]
    assert not occurring(secrets, b"".join(tap.streams.values()))
