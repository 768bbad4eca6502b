"""A service is shared with a peer and withdrawn again by flags, in any datacenter of a federation."""

from typing import Any

import pytest

from proconsul.compat.servers import ServerSet
from proconsul.domain.peering.token import decode_token
from proconsul.util.refusal import Refusal
from tests.sim.federation.layouts import starts_from, two_datacenters
from tests.sim.federation.test_peers import servers, token_with
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

__all__ = ["servers"]

GENERATE = "peering generate-token -name shop -through-gateways"
EXPORT = "services export -name api -consumer-peers shop -allow web"
UNEXPORT = "services unexport -name api -consumer-peers shop"
PURGE = "peering delete -name shop -purge"
SHARING = """peering = "write"
mesh = "write"
service "api" { policy = "read", intentions = "write" }"""


def entries(primary: Machine) -> list[dict[str, Any]]:
    """Returns all entries that the commands write, without their indexes."""
    paths = ("mesh", "service-intentions", "exported-services", "exported-services?dc=dc2")
    found = (entry for path in paths for entry in primary.get(f"/v1/config/{path}"))
    return [entry | {"CreateIndex": 0, "ModifyIndex": 0} for entry in found]


def is_allowed(server: Machine, source: str) -> bool:
    output = server.try_run(f"intention check {source} api").output
    return {"Allowed": True, "Denied": False}[output.strip()]


@starts_from(two_datacenters)
def test_a_secondary_shares_a_service_with_the_least_permissions_and_leaves_nothing(
    federation: Federation, servers: list[Machine]
) -> None:
    s1, t1 = servers
    token = token_with(s1, "sharing", SHARING)
    federation.sleep(2)
    generated = t1.try_run(GENERATE, token=token)
    assert generated, generated.output
    (address,) = decode_token(generated.output.strip()).server_addresses or ()
    assert address.endswith(":8443")
    for line in (EXPORT, f"{EXPORT},cart"):
        exported = t1.try_run(line, token=token)
        assert exported, exported.output
        assert "Warning" not in exported.output
    federation.sleep(2)
    callers = ("peer:shop/web", "peer:shop/cart", "peer:shop/db", "peer:other/web", "web")
    assert [is_allowed(t1, caller) for caller in callers] == [True, True, False, False, False]
    assert not is_allowed(s1, "peer:shop/web"), "only the exporting datacenter allows it"
    s1.run("intention create peer:shop/web api")
    assert len(entries(s1)) == 3
    assert 'operator = "read"' in t1.try_run(PURGE, token=token).output
    assert is_allowed(s1, "peer:shop/web")
    token = token_with(s1, "purging", f'{SHARING}\noperator = "read"')
    federation.sleep(2)
    assert t1.try_run(PURGE, token=token)
    assert entries(s1) == []
    s1.run("intention create peer:shop/web db")
    assert "hidden from this token" in t1.try_run(PURGE, token=token).output


@starts_from(two_datacenters)
def test_removal_keeps_other_settings_other_peers_and_what_another_datacenter_uses(
    servers: list[Machine],
) -> None:
    s1, _ = servers
    s1.put("/v1/config", {"Kind": "mesh", "AllowEnablingPermissiveMutualTLS": True})
    assert "no peering other" in s1.try_run(EXPORT.replace("shop", "other")).output
    before = entries(s1)
    for datacenter in ("dc2", "dc1"):
        s1.run(f"{GENERATE} -datacenter {datacenter}")
        assert "no peering" not in s1.run(f"{EXPORT} -datacenter {datacenter}")
    s1.run("intention create peer:shop/web api")
    output = s1.run(UNEXPORT)
    assert "Deleted: peer:shop/web => dc:dc1/api" in output
    assert "peer:shop/web => dc:dc2/api" not in output
    for text in (output, s1.run(PURGE)):
        assert "Kept: peer:shop/web => api, which is still used in dc2" in text
    assert "dc:dc2/api" in s1.run("intention list")
    assert s1.get("/v1/config/mesh/mesh")["Peering"]["PeerThroughMeshGateways"]
    s1.run("intention create -deny peer:shop/* api")
    s1.run(f"{UNEXPORT} -datacenter dc2")
    assert s1.run("intention match -source peer:shop/web").strip() == "peer:shop/* => api (deny)"
    s1.run(f"{PURGE} -datacenter dc2")
    assert entries(s1) == before


@starts_from(two_datacenters)
def test_a_purge_waits_for_a_datacenter_that_gossip_has_forgotten(
    federation: Federation, servers: list[Machine]
) -> None:
    s1, t1 = servers
    s1.run(f"{GENERATE} -datacenter dc2")
    s1.run("intention create -deny peer:shop/web api")
    t1.power_off()
    s1.restart()
    federation.until(lambda: s1.try_run("intention list"))
    assert s1.get("/v1/catalog/datacenters") == ["dc1"]
    assert "dc2 may still use them" in s1.try_run(PURGE).output
    assert "peer:shop/web" in s1.run("intention list")
    assert s1.get("/v1/config/mesh/mesh")["Peering"]["PeerThroughMeshGateways"]


@starts_from(two_datacenters)
def test_a_refused_command_changes_nothing(servers: list[Machine]) -> None:
    s1, _ = servers
    s1.run("intention create -deny peer:shop/cart api")
    s1.run("services export -name * -consumer-peers other")
    s1.run(EXPORT.replace("shop", "acme"))
    before = entries(s1)
    for line, error in {
        "peering establish -name shop -peering-token bad -through-gateways": "token",
        f"{EXPORT},cart": "an intention restricts peer:shop/cart",
        f"{EXPORT},": "Invalid caller",
        f"{EXPORT}.shop.peer": "Invalid caller",
        f"{EXPORT} -allow peer:shop/db": "Invalid caller",
        f"{UNEXPORT},other": "all services are exported to other",
        UNEXPORT.replace("shop", "Acme"): 'write "acme"',
        EXPORT.replace("shop", "Shop"): 'write "shop"',
        UNEXPORT: "it is not exported",
        "intention check peer:shop api": "peer:PEER/SERVICE",
        "intention check web.shop.peer api": "peer:shop/web",
    }.items():
        result = s1.try_run(line)
        assert not result
        assert error in result.output
    assert entries(s1) == before


@starts_from(two_datacenters)
def test_a_grant_is_not_widened_for_an_older_full_member(
    servers: list[Machine], monkeypatch: pytest.MonkeyPatch
) -> None:
    s1, _ = servers
    with monkeypatch.context() as older:
        older.setattr(ServerSet, "refusal", lambda *_: Refusal("an older server"))
        assert "-allow cannot be limited to dc1" in s1.try_run(EXPORT).output
    assert entries(s1) == []


@starts_from(two_datacenters)
def test_a_new_peering_does_not_inherit_access_silently(servers: list[Machine]) -> None:
    s1, _ = servers
    s1.put("/v1/config", {"Kind": "mesh", "Peering": {"PeerThroughMeshGateways": True}})
    handwritten = entries(s1)
    s1.run(GENERATE)
    s1.run(EXPORT)
    assert "Warning" not in s1.try_run(GENERATE).output, "a renewal keeps the peer"
    for line in ("peering delete -name shop", GENERATE):
        assert (
            "the export of api\n  the intention peer:shop/web => dc:dc1/api"
            in s1.try_run(line).output
        )
    s1.run(PURGE)
    assert entries(s1) == handwritten


@pytest.mark.ci
@starts_from(two_datacenters)
def test_only_the_wildcard_of_its_own_cluster_admits_a_caller(servers: list[Machine]) -> None:
    s1, _ = servers
    s1.run("intention create * api")
    s1.run("intention create peer:shop/* *")
    assert "The other services of shop may call it too" in s1.try_run(EXPORT).output
    assert is_allowed(s1, "peer:shop/db")
    assert not is_allowed(s1, "peer:other/db")
    assert s1.run("intention match -source web").strip() == "* => api (allow)"
    assert s1.run("intention match -source peer:shop/web").splitlines() == [
        "peer:shop/web => dc:dc1/api (allow) in dc1",
        "peer:shop/* => * (allow)",
    ]
    for line in ("intention list", "intention match api"):
        assert "peer:shop/web" in s1.run(line)
