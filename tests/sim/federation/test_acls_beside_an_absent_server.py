"""A site that restarts without one of its servers still commits changes whole."""

from tests.support.simulation.federation import Federation
from tests.support.simulation.replicas import server_of


def test_acls_arrive_whole_at_a_site_that_restarts_without_a_server(federation: Federation) -> None:
    (s1,) = federation.add_datacenter("dc1", s1="server,gateway")
    t1, t2, t3 = federation.add_datacenter("dc2", t1="server,gateway", t2="server", t3="server")
    for machine in t1, t2, t3:
        machine.power_off()
    s1.put("/v1/acl/policy", {"Name": "readers", "Rules": 'operator = "read"'})
    accessor = s1.put("/v1/acl/token", {"Policies": [{"Name": "readers"}]})["AccessorID"]

    t1.power_on()
    t2.power_on()
    federation.until(t1.is_ready)
    site = server_of(t1)
    token = federation.until(lambda: site.store.acl.token_by_accessor(accessor).value)
    policy = federation.until(lambda: t1.http("GET", "/v1/acl/policy/name/readers")).json()

    assert sum(server.is_assumed for server in site.context.raft_servers().replicas) == 1
    assert policy["CreateIndex"] == token.create_index, "they were committed separately"
