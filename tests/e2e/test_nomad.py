"""Today's Nomad on a client agent, with TLS and ACLs that deny by default.

`test_nomad_in_full.py` has the gateways.
"""

import pytest

from proconsul.testing.worlds import AclSpec, DatacenterSpec, Worlds, WorldSpec
from tests.e2e.nomad_support import PORTS, Nomad, allow, template, with_sidecar

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.ci]


def test_jobs_log_in_read_keys_call_each_other_and_leave_nothing_behind(worlds: Worlds) -> None:
    datacenter = DatacenterSpec("dc1", gateways=0, clients=1)
    with worlds(WorldSpec((datacenter,), acl=AclSpec(), agent_config=PORTS)) as world:
        nomad = Nomad(world, world.clients()[0])
        nomad.set_up()
        nomad.consul.kv_put("greeting", "hello")
        allow(nomad.consul, "web", "api")

        page = template('{{ key "greeting" }} {{ range service "api" }}{{ .Name }}{{ end }}')
        nomad.run("api", with_sidecar("api", 9000))
        nomad.run("web", with_sidecar("web", 9001, 'destination_name = "api"', page))
        nomad.renders("web", "hello api")
        nomad.consul.kv_put("greeting", "goodbye")
        nomad.renders("web", "goodbye api")
        nomad.reaches(9001, "api")

        identities = [row for token in nomad.tokens() for row in token.get("ServiceIdentities", ())]
        assert {row["ServiceName"] for row in identities} == {"api", "web"}
        nomad.stop_jobs()
