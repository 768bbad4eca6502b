"""The simulation's NAT and reverse tunnels, with the real resources of the gateways."""

from itertools import permutations
from unittest import mock

import pytest

from proconsul.mesh.envoy import tunnels
from proconsul.mesh.envoy_process import launcher
from tests.sim.federation.layouts import outbound_sites, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import Service

pytestmark = pytest.mark.nightly


@starts_from(outbound_sites)
def test_sites_behind_nat_are_called_and_never_dialled(federation: Federation) -> None:
    machines = federation.machines.values()
    upstreams = [f"api.{machine.datacenter}" for machine in machines]
    sites = [(Service(m, "web", upstreams), Service(m, "api")) for m in machines]
    for source in ("web", "branches:web"):
        federation["s1"].run(f"intention create {source} api")

    def failing() -> list[tuple[str, str]]:
        pairs = permutations(sites, 2)
        return [(web.label, api.label) for (web, _), (_, api) in pairs if not web.calls(api)]

    federation.until(lambda: not failing())
    federation.forget_connections("dc2")
    federation.move_nat("dc3")
    started = federation.now
    assert not sites[0][0].calls(sites[1][1]) or federation.now - started > 5
    federation.sleep(started + 15 - federation.now)
    assert not failing()
    assert not federation.network.dropped_by_nat

    assert not federation["s1"].exchange(8443, b"hello", federation["t1"].address)
    assert federation.network.dropped_by_nat


@starts_from(outbound_sites)
def test_a_removal_ends_the_tunnel(federation: Federation) -> None:
    assert federation["s1"].tunnelled() == {federation["t1"], federation["u1"]}
    federation["s1"].run("federation remove dc3")
    federation.sleep(5)
    assert federation["s1"].tunnelled() == {federation["t1"]}


@starts_from(outbound_sites)
def test_the_certificate_of_another_datacenter_opens_no_tunnel(federation: Federation) -> None:
    relay, spoke = (federation[name].running["gateway"].program for name in ("s1", "t1"))
    with mock.patch.dict(spoke.secrets, {tunnels.LEAF_SECRET: relay.secrets[tunnels.LEAF_SECRET]}):
        federation["t1"].stop("agent")
        federation.forget_connections("dc2")
        federation.sleep(20)
        assert federation["t1"] not in federation["s1"].tunnelled()
    federation.until(lambda: federation["t1"] in federation["s1"].tunnelled(), 5)


@starts_from(outbound_sites)
def test_a_gateway_without_a_splicer_is_named_with_its_remedy(federation: Federation) -> None:
    primary = federation["s1"]
    for machine in (primary, federation["t1"], federation["u1"]):
        with mock.patch.object(launcher, "start_splicer", side_effect=OSError):
            machine.restart("gateway")
            federation.sleep(120)
        # Without a tunnel, the primary cannot read the banner of a site's gateway.
        for observer in (machine, primary):
            text = observer.status().output
            cause = "tunnels-unsupported" if observer is machine else "no-tunnel"
            assert f"({cause}): the gateway of {machine.datacenter} on {machine.name} " in text
            assert "by `proconsul connect envoy`" in text
        machine.restart("gateway")
        federation.until(lambda: primary.status().status == 0)
