"""What each peer may see, and which changes would break an exported chain."""

import uuid
from typing import Any

import pytest

from proconsul.domain.log.messages import MessageType as M
from proconsul.domain.peering import types as p
from proconsul.state.exports import ExportedChain, Exports
from proconsul.util.steps import run_to_completion
from tests.support.state_support import World, refused

RESOLVER = "service-resolver"
UNSAFE = {
    "cross-datacenter resolver redirect": {"Redirect": {"Datacenter": "dc2"}},
    "cross-peer resolver redirect": {"Redirect": {"Service": "db", "Peer": "west"}},
    "cross-datacenter failover": {"Failover": {"*": {"Targets": [{"Datacenter": "dc2"}]}}},
}


@pytest.fixture
def world() -> World:
    """The peers `east` and `west`, `web` and `db` with sidecars, `plain` without one, and the servers."""
    world = World()
    for peer in ("east", "west"):
        world.command(M.PEERING_WRITE, p.PeeringWriteRequest(p.Peering(str(uuid.uuid4()), peer)))
        world.command(M.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(p.TrustBundle("d", peer)))
    for name in ("web", "db", "plain", "consul"):
        world.apply(M.REGISTER, Node="n1", Service={"ID": name, "Service": name})
    for name in ("web", "db"):
        proxy = {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": name}}
        world.apply(M.REGISTER, Node="n1", Service={"ID": f"{name}-p", "Service": "proxy", **proxy})
    return world


def export(world: World, **names: list[str]) -> Any:
    rows = [{"Name": n, "Consumers": [{"Peer": peer}]} for peer in names for n in names[peer]]
    return world.entry("exported-services", "default", Services=rows)


def seen_by(world: World, peer: str) -> Exports:
    return run_to_completion(world.fsm.store.exports.to_peer(peer, "dc1")).value


def trusted_by(world: World, service: str) -> list[str]:
    return [row.peer_name for row in world.fsm.store.exports.bundles_for(service, "dc1").value]


def test_a_peer_sees_only_what_is_exported_to_it(world: World) -> None:
    export(world, east=["web", "plain"], gone=["db"])
    chain = ExportedChain("tcp", (("web", "dc1"),))
    assert seen_by(world, "east") == Exports(["plain", "web"], {"web": chain})
    assert seen_by(world, "west").names == seen_by(world, "gone").names == []
    assert (trusted_by(world, "web"), trusted_by(world, "db")) == (["east"], [])


def test_the_wildcard_exports_neither_proxies_nor_servers_nor_imports(world: World) -> None:
    world.apply(M.REGISTER, Node="n1", PeerName="west", Service={"ID": "far", "Service": "far"})
    world.entry(RESOLVER, "alias", Redirect={"Service": "web"})
    world.entry(RESOLVER, "servers", Redirect={"Service": "consul"})
    export(world, east=["*", "consul"])
    assert seen_by(world, "east").services == ["db", "plain", "web"]
    assert set(seen_by(world, "east").chains) == {"alias", "db", "web"}
    assert trusted_by(world, "consul") == []


def test_the_target_of_an_exported_chain_trusts_the_peer_but_is_not_listed(world: World) -> None:
    world.entry(RESOLVER, "web", Redirect={"Service": "db"})
    export(world, east=["web"])
    assert seen_by(world, "east").names == ["web"]
    assert (trusted_by(world, "web"), trusted_by(world, "db")) == ([], ["east"])


def test_a_peering_that_has_ended_has_no_exports(world: World) -> None:
    export(world, east=["*"], west=["*"])
    east = world.fsm.store.peerings.get("east").value
    assert east
    world.command(M.PEERING_TERMINATE, p.TerminateRequest(east.id))
    assert (seen_by(world, "east").names, trusted_by(world, "web")) == ([], ["west"])


@pytest.mark.parametrize("name", ["web", "*"])
@pytest.mark.parametrize("problem", UNSAFE)
def test_no_exported_chain_leads_out_of_the_datacenter(
    world: World, problem: str, name: str
) -> None:
    error = f'peer exported service "web" contains {problem}'
    world.entry(RESOLVER, "web", **UNSAFE[problem])
    assert refused(export(world, east=[name])) == error
    world.entry(RESOLVER, "web", "delete")
    export(world, east=[name])
    assert refused(world.entry(RESOLVER, "web", **UNSAFE[problem])) == error


def test_only_an_exported_http_service_may_gain_a_target(world: World) -> None:
    export(world, east=["web"])
    assert refused(world.entry(RESOLVER, "web", Redirect={"Service": "db"})) == (
        'peer exported service "web" uses protocol="tcp" and cannot introduce new discovery chain '
        'targets like "db.default.default.dc1"'
    )
    assert world.entry(RESOLVER, "web", Failover={"*": {"Targets": [{"Peer": "west"}]}}) is True
    world.entry("proxy-defaults", "global", Config={"protocol": "http"})
    assert world.entry(RESOLVER, "web", Redirect={"Service": "db"}) is True


def test_the_log_of_an_earlier_build_is_replayed_as_before_and_the_chain_withheld(
    world: World,
) -> None:
    rows = [{"Name": "web", "Consumers": [{"Peer": "east"}]}]
    world.entry("exported-services", "default", Services=rows, Hash=7)
    unsafe = UNSAFE["cross-datacenter failover"]
    for consuls in ({"Hash": 8}, {"Hash": 0}):
        assert refused(world.entry(RESOLVER, "web", **unsafe, **consuls))
    assert world.entry(RESOLVER, "web", **unsafe) is True
    assert (seen_by(world, "east"), trusted_by(world, "web")) == (Exports(["web"], {}), [])
