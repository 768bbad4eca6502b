"""A gateway learns the addresses of its servers without help from another datacenter.

See docs/design/tunnels.md.
"""

import pytest

from tests.sim.federation.layouts import only_primary, starts_from
from tests.support.simulation.federation import Federation


def only_gateways_cross(federation: Federation) -> None:
    only_primary(federation)
    federation.add_datacenter("dc2", t1="server", t2="server", g2="gateway")
    federation.until(lambda: federation.has_all_voters("dc2"))
    federation.until(federation.is_connected)
    federation.open_to_servers.clear()


pytestmark = [pytest.mark.ci, starts_from(only_gateways_cross)]


def until_servers_reach_primary(federation: Federation) -> None:
    for server in federation.servers("dc2"):
        federation.until(lambda server=server: server.try_run("kv put -datacenter dc1 key value"))


def test_servers_recover_from_addresses_that_they_do_not_advertise(federation: Federation) -> None:
    t1 = federation["t1"]
    t2 = federation["t2"]
    assert not any(
        "source_ips" in row["ServiceMeta"] for row in t1.get("/v1/catalog/service/consul")
    )
    for server in (t1, t2):
        server.power_off()
        server.source_address = federation.new_address("dc2")
    t1.power_on()
    federation.sleep(30)
    t2.power_on()
    until_servers_reach_primary(federation)
    rows = t1.get("/v1/catalog/service/consul")
    assert {row["ServiceMeta"]["source_ips"] for row in rows} == {
        t1.source_address,
        t2.source_address,
    }


def test_a_server_that_moves_while_there_is_no_leader_is_admitted(federation: Federation) -> None:
    federation["t1"].power_off()
    federation["t2"].move()
    federation["g2"].restart()
    federation.sleep(30)
    federation["t1"].power_on()
    until_servers_reach_primary(federation)
