"""A server is revoked while it runs, and its thief uses its key and its signer."""

import io
from copy import replace
from datetime import UTC, datetime

import pytest

from proconsul.dev import proof
from proconsul.domain.enrolment.agent_ca import AgentName, Signer
from proconsul.host.setup.saved_state import SavedState
from proconsul.pki import agent_ca
from proconsul.testing.worlds import DatacenterSpec, Host, World, Worlds
from tests.e2e.e2e_support import command, settles
from tests.e2e.managed_ca import accepts, bundles, managed_spec
from tests.e2e.role_changes import CallingMesh

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(300), pytest.mark.ci]


def _signer(world: World, server: Host) -> Signer:
    archive = world.api(server).request("GET", "/v1/snapshot")[-1]
    signers = SavedState(io.BytesIO(archive)).ca.signers
    assert signers
    return signers[0]


def test_a_revoked_server_is_shut_out_everywhere_without_a_rotation(worlds: Worlds) -> None:
    datacenters = DatacenterSpec("dc1", 1), DatacenterSpec("dc2", 2)
    with worlds(replace(managed_spec(2, 1), datacenters=datacenters)) as world:
        proof.whole(world)
        (primary, survivor, victim) = world.servers()
        mesh = CallingMesh(world)
        mesh.start("dc1", "dc2")
        stolen = world.pki.keys(victim).key.read_text()
        signer = settles(lambda: _signer(world, victim))
        key = agent_ca.new_key()
        name = AgentName("dc1", "ghost", True)
        roots = bundles(world)
        invented = agent_ca.sign_agent(
            signer, name, "consul", agent_ca.signing_request(key), datetime.now(UTC), 3600
        )
        assert accepts(world, primary, stolen)
        assert not accepts(world, primary, invented + key)

        def has_recovered() -> None:
            assert world.api(survivor).get("/v1/status/peers") == [f"{survivor.lan}:8300"]
            assert _signer(world, survivor) != signer
            world.api(world.gateways("dc2")[0]).put("/v1/kv/after?dc=dc1", {})

        with mesh.losing_no_call(mesh.routes("dc1", "dc2")):
            token = f"-token={world.spec.acl.master}"
            code, text = command(world, primary, "machines", "revoke", token, f"dc2/{victim.name}")
            assert code == 0, text
            assert not any(accepts(world, host, stolen) for host in (primary, survivor))
            settles(has_recovered)
        assert bundles(world) == roots
