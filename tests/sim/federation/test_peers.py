"""The commands for peers in a federation, with the tokens that `setup` makes."""

import asyncio
from unittest import mock

import pytest

from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.base import encode
from proconsul.domain.catalog.types import NodeService, RegisterRequest
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.peering.types import Peering, PeeringWriteRequest
from proconsul.net.stream import PeerInfo
from proconsul.peering.status.reporter import REMOTE_S
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import only_primary, starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

PEERING_ID = "00000000-0000-0000-0000-000000000001"


@pytest.fixture
def servers(federation: Federation) -> list[Machine]:
    return list(federation.machines.values())


def add_peering(server: Machine, name: str) -> None:
    """Writes a peering whose peer never connects."""
    request = PeeringWriteRequest(Peering(PEERING_ID, name))
    server.wait(
        server.agent.core.server.context.apply(MessageType.PEERING_WRITE, request), unit="agent"
    )


def token_with(server: Machine, name: str, rules: str, *, is_local: bool = False) -> str:
    policy = server.put("/v1/acl/policy", {"Name": name, "Rules": rules})
    token = {"Policies": [{"ID": policy["ID"]}], "Local": is_local}
    return str(server.put("/v1/acl/token", token)["SecretID"])


@pytest.mark.ci
@starts_from(two_datacenters)
def test_a_broken_peering_in_a_secondary_is_seen_from_the_primary(
    federation: Federation, servers: list[Machine]
) -> None:
    s1, t1 = servers
    federation.until(s1.status)
    add_peering(t1, "acme")
    recovery = (s1.config / "tokens/recovery").read_text().strip()
    reader = token_with(s1, "reader", 'operator = "read"')
    federation.sleep(2)
    for token in (recovery, reader):
        result = s1.try_run("federation status", token=token)
        assert not result
        assert "Peer acme of dc2:" in result.output
        assert (
            "on a server of dc2, run `proconsul peering generate-token -name acme`" in result.output
        )
    assert "Peer acme of dc2" in s1.as_root("status").output
    matrix = s1.get("/v1/internal/federation/matrix")
    assert [row["Name"] for row in matrix["Datacenters"] if row["HasPeers"]] == ["dc2"]


@pytest.mark.ci
@starts_from(two_datacenters)
def test_the_status_is_not_green_if_the_peerings_of_a_secondary_were_not_checked(
    servers: list[Machine],
) -> None:
    s1, t1 = servers
    add_peering(t1, "acme")
    blind = token_with(s1, "blind", 'operator = "read"\npeering = "deny"')
    local = token_with(s1, "local", 'operator = "read"', is_local=True)
    results = [s1.try_run("federation status", token=token) for token in (blind, local)]
    reporter = t1.agent.core.server.peering.reporter
    with mock.patch.object(reporter, "report", side_effect=ProconsulError("broken")):
        results.append(s1.status())
    for result in results:
        assert not result
        assert "the peerings of dc2 were not checked" in result.output
        assert "acme" not in result.output


@starts_from(two_datacenters)
def test_a_site_that_trickles_its_report_does_not_hold_up_the_status(
    federation: Federation, servers: list[Machine]
) -> None:
    s1, _ = servers
    reporter = s1.agent.core.server.peering.reporter

    async def trickle(*_arguments: object) -> bytes:
        return await asyncio.sleep(60, b"\x80")  # A call that makes progress outlasts its deadline.

    began = federation.now
    with mock.patch.object(reporter, "_routes", mock.Mock(send=trickle, is_local_token=bool)):
        s1.wait(reporter.report_of("dc2", "", EVERYTHING), unit="agent")
    assert REMOTE_S <= federation.now - began < REMOTE_S + 1


@starts_from(two_datacenters)
def test_the_unfiltered_report_needs_the_certificate_of_a_server(servers: list[Machine]) -> None:
    server = servers[0]
    client = PeerInfo(("10.0.0.9", 1), dns_names=("client.dc1.consul",), tls=True)
    name = methods.INTERNAL_UNFILTERED_PEERING_STATUS.name
    request = encode(DCSpecificRequest())
    with pytest.raises(PermissionDeniedError, match="certificate of a server"):
        server.wait(
            server.agent.core.server.forwarder.dispatch(name, request, client), unit="agent"
        )


@starts_from(two_datacenters)
def test_an_intention_for_a_peer_is_changed_from_a_secondary_beside_the_local_one(
    servers: list[Machine],
) -> None:
    s1, t1 = servers

    def sources() -> list[tuple[str, str, str]]:
        rows = s1.get("/v1/connect/intentions")
        return sorted((row.get("SourcePeer", ""), row["SourceName"], row["Action"]) for row in rows)

    t1.run("intention create web api")
    assert "Created: peer:acme/web => api (allow)" in t1.run("intention create peer:acme/web api")
    t1.run("intention create peer:acme/* api")
    t1.run("intention create -replace -deny peer:acme/web api")
    assert sources() == [("", "web", "allow"), ("acme", "*", "allow"), ("acme", "web", "deny")]
    assert "deny" in s1.run("intention get peer:acme/default/web api")
    t1.run("intention delete peer:acme/web api")
    t1.run("intention delete peer:acme/* api")
    assert sources() == [("", "web", "allow")]


@pytest.mark.ci
@starts_from(only_primary)
def test_services_add_warns_of_a_mistyped_peer_without_a_token_that_reads_peerings(
    federation: Federation,
) -> None:
    (s1,) = federation.of("dc1")
    app = federation.machine("dc1", "app", "client")
    federation.join(app, federation.invite("dc1", "-role client -service web"))
    add_peering(s1, "bank")
    service = NodeService(id="api", service="api", port=80, peer_name="bank")
    imported = RegisterRequest(node="n", address="192.0.2.1", service=service, peer_name="bank")
    context = s1.agent.core.server.context
    s1.wait(context.apply(MessageType.REGISTER, imported, peer="bank"), unit="agent")
    result = app.as_root("services add web -port 3000 -upstream api.bank.peer,api.bnak.peer:5000")
    assert result
    assert result.output.count("there is no peering") == 1
    assert "Warning: there is no peering bnak" in result.output
