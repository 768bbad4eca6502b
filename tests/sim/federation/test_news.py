"""News of gateways, promotions and removals travels on whichever route still works."""

from functools import partial
from io import BytesIO

import pytest

from proconsul.cluster import membership_file
from proconsul.compat.capabilities import Capability
from proconsul.domain.base import raw_time
from proconsul.domain.federation import states as f
from proconsul.domain.federation.membership import KEY_PREFIXES, Membership
from proconsul.federation.membership.protocol import ExchangeSession, Hello
from proconsul.raft.snapshot_archive import read_archive
from proconsul.rpc import methods
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.dialer import Destination, Purpose
from proconsul.state.portability import examine
from proconsul.state.store import Store
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import server_and_client, starts_from, three_servers
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.services import Service


def small(federation: Federation, count: int) -> None:
    """Adds datacenters of one machine each."""
    for n in range(1, count + 1):
        federation.add_datacenter(f"dc{n}", **{f"s{n}": "server,gateway"})
    federation.sleep(5)


two_small = partial(small, count=2)
three_small = partial(small, count=3)


def primary_of(server: Machine) -> str:
    return server.agent.core.server.config.identity.primary_datacenter


@pytest.mark.nightly
@pytest.mark.parametrize("moved", ["gw1", "gw2"])
@pytest.mark.parametrize("is_promoted", [False, pytest.param(True, marks=pytest.mark.nightly)])
def test_a_denial_arrives_after_the_only_gateway_has_moved(
    federation: Federation, moved: str, is_promoted: bool
) -> None:
    s1, gw1 = federation.add_datacenter("dc1", s1="server", gw1="gateway")
    t1, *_, gw2 = federation.add_datacenter(
        "dc2", t1="server", t2="server", t3="server", gw2="gateway"
    )
    web = Service(gw1, "web", ["api.dc2"])
    api = Service(gw2, "api")
    gw1.run("intention create web api")
    if is_promoted:
        federation.until(lambda: federation.promote("dc2"))
    federation[moved].move_gateway()
    federation.until(lambda: s1.status() and t1.status() and web.calls(api), 60)
    gw1.run("intention create -replace -deny web api")
    federation.until(lambda: not web.calls(api), 15)


@pytest.mark.ci
@starts_from(two_small)
def test_a_returning_primary_steps_down_although_its_successor_has_moved(
    federation: Federation,
) -> None:
    s1, s2 = federation.machines.values()
    s1.power_off()
    federation.promote("dc2", force=True)
    s2.move_gateway()
    federation.sleep(600)
    s2.restart()  # its gossip now knows nothing of dc1
    s1.power_on()
    federation.sleep(20)
    assert primary_of(s1) == "dc2"
    federation.until(lambda: s1.status() and s2.status())


@pytest.mark.nightly
@starts_from(two_small)
def test_primary_gateways_joins_two_primaries_that_have_both_moved(federation: Federation) -> None:
    s1, s2 = federation.machines.values()
    federation.promote("dc2")
    federation.until(s1.status)
    s1.move_gateway()
    s2.move_gateway()
    federation.sleep(30)
    federation.promote("dc1", force=True)
    assert "on every server of dc2, set `primary_gateways`" in s1.status().output

    (s2.config / "local.hcl").write_text(f'primary_gateways = ["{s1.public_address}:8443"]')
    s2.restart()
    federation.sleep(20)
    assert primary_of(s2) == "dc1"
    federation.until(lambda: s1.status() and s2.status())


@pytest.mark.ci
@starts_from(two_small)
def test_a_promotion_crosses_a_partition_against_its_direction(federation: Federation) -> None:
    s1, s2 = federation.machines.values()
    federation.cut([s1], [s2])
    federation.cut([s2], [s1])
    federation.promote("dc2", force=True)
    federation.heal()
    federation.cut([s1], [s2])
    federation.until(lambda: primary_of(s1) == "dc2", 20)


@pytest.mark.nightly
@starts_from(three_small)
def test_secondaries_find_each_other_again_while_the_primary_is_down(
    federation: Federation,
) -> None:
    s1, s2, s3 = federation.machines.values()
    s1.power_off()
    s3.move_gateway()
    federation.sleep(20)
    federation.until(lambda: s2.http("PUT", "/v1/kv/a?dc=dc3"), 60)


@pytest.mark.nightly
@starts_from(three_small)
def test_a_third_datacenter_introduces_two_that_have_both_moved(federation: Federation) -> None:
    s1, s2, _ = federation.machines.values()
    s1.move_gateway()
    s2.move_gateway()
    federation.sleep(20)
    federation.until(lambda: s1.status() and s2.status())


@pytest.mark.ci
@starts_from(two_small)
def test_a_move_counts_although_the_one_before_it_had_a_later_time(federation: Federation) -> None:
    s1, s2 = federation.machines.values()
    for offset_s in (1800, 0):
        s1.clock_offset_s = offset_s
        s1.move_gateway()
        federation.sleep(30)
    federation.until(s2.status)


@pytest.mark.ci
@pytest.mark.parametrize("years", [1, 200])
@starts_from(two_small)
def test_a_datacenter_refutes_wrong_gateways_from_the_future(
    federation: Federation, years: int
) -> None:
    s1, s2 = federation.machines.values()
    wrong = f.FederationState("dc2", [], raw_time((60 + years) * 365 * 86400 * 10**9))
    request = f.FederationStateRequest(op=f.FEDERATION_UPSERT, state=wrong, token=federation.token)
    s1.wait(s1.agent.core.call(methods.FEDERATION_STATE_APPLY, request), unit="agent")
    federation.sleep(5)
    s2.move_gateway()
    federation.sleep(20)
    federation.until(s1.status)


@starts_from(three_small)
def test_a_restored_state_has_the_removal_and_the_routes_from_its_first_moment(
    federation: Federation, monkeypatch: pytest.MonkeyPatch
) -> None:
    s1, s2, _ = federation.machines.values()
    snapshot = federation.snapshot("dc1")
    s1.run("federation remove dc3")
    s2.move_gateway()
    federation.sleep(20)
    seen = []
    replace_all = Store.replace_all

    def observe(store: Store, tables: object) -> None:
        replace_all(store, tables)
        if store is s1.agent.core.server.store:
            record = Membership.decode(store.metadata.with_prefix(KEY_PREFIXES))
            gateways = [row.mesh_gateways[0] for row in store.federation.all().value]
            seen.append((record.roles.removed, [row.best_address(wan=True)[0] for row in gateways]))

    monkeypatch.setattr(Store, "replace_all", observe)
    s1.run(f"snapshot restore {snapshot}")
    assert seen == [({"dc3"}, [s1.public_address, s2.public_address])]


@starts_from(server_and_client)
def test_a_client_cannot_exchange_the_record(federation: Federation) -> None:
    s1, c1 = federation.of("dc1")
    server = s1.agent.core.server
    rows = tuple(server.context.membership.current.members("dc1", "s1"))
    hello = Hello("dc1", "s1", server.federation_parts.role_exchange.describe(), rows, "")

    async def greet(machine: Machine) -> Hello:
        to = Destination("dc1", "s1", (s1.address, 8300))
        deadline = federation.network.kernel.now + 5
        stream = await DirectDialer(machine.agent.core.tls).dial(to, Purpose.MEMBERSHIP, deadline)
        return await ExchangeSession(stream, is_caller=True).greet(hello, lambda _: None)

    assert s1.wait(greet(s1), unit="agent").node == "s1"
    with pytest.raises(ProconsulError):
        c1.wait(greet(c1), unit="agent")


@pytest.mark.ci
@starts_from(three_servers)
def test_a_server_with_a_damaged_file_gets_the_record_back(federation: Federation) -> None:
    _, s2, _ = federation.of("dc1")
    s2.power_off()
    (s2.data / "membership.json").write_text("{")
    s2.power_on()
    federation.until(lambda: membership_file.read(s2.data).members("dc1", "s3"))
    federation.until(s2.is_ready)


@starts_from(two_small)
def test_the_state_keeps_out_builds_that_would_ignore_the_record(federation: Federation) -> None:
    for server in federation.machines.values():
        with federation.snapshot(server.datacenter).open("rb") as archive:
            read_archive(archive, state := BytesIO())
        assert examine([state.getvalue()])[0].needed == Capability.MEMBERSHIP
