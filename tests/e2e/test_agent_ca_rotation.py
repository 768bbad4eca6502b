"""The agents' CA is rotated and their certificates renew themselves, while real sidecars call each other."""

import pytest

from proconsul.dev import proof
from proconsul.testing.worlds import Api, Host, Worlds
from tests.e2e.e2e_support import command, settles
from tests.e2e.managed_ca import GRPC_TLS_PORT, accepts, bundles, managed_spec, shown, tls_command
from tests.e2e.role_changes import CallingMesh

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(300), pytest.mark.ci]


def _envoy_over_tls(mesh: CallingMesh, host: Host) -> Api:
    """Starts a sidecar that verifies its agent by the present root. Returns its admin interface."""
    world = mesh.world
    token = mesh.token("tls")
    admin = mesh.port()
    mesh.register(host, {"Name": "tls", "Port": 1, "Connect": {"SidecarService": {}}}, token)
    flags = ["-sidecar-for=tls", f"-grpc-ca-file={world.pki.keys(host).ca}"]
    argv = world.programs.proxy(world.network.ports(host), ("127.0.0.1", admin), flags)
    argv[argv.index("-grpc-addr") + 1] = f"https://127.0.0.1:{GRPC_TLS_PORT}"
    world.run(host, "tls-envoy", argv, {"CONSUL_HTTP_TOKEN": token})
    return mesh.client(host, admin)


def _has_connected(admin: Api, times: int) -> None:
    def is_connected() -> None:
        found = admin.get("/stats", format="json", filter="agent.ssl.handshake$|connected_state")
        stats = {row["name"].rpartition(".")[2]: row["value"] for row in found["stats"]}
        assert stats["connected_state"] == 1
        assert stats["handshake"] >= times

    settles(is_connected)


def test_rotation_and_renewal_lose_no_call(worlds: Worlds) -> None:
    with worlds(managed_spec(2, 1, ttl="30s")) as world:
        proof.whole(world)
        mesh = CallingMesh(world)
        client = world.host("dc2-g1")
        server = world.host("dc1-s1")
        envoy = _envoy_over_tls(mesh, client)
        mesh.start("dc1", "dc2")
        _has_connected(envoy, 1)
        (old_root,) = bundles(world)
        old = world.pki.keys(client).key.read_text()
        leaf = world.api(client).get("/v1/agent/connect/ca/leaf/in-dc2")
        assert accepts(world, server, old)
        assert not accepts(world, server, leaf["CertPEM"] + leaf["PrivateKeyPEM"])
        weak = world.api(client, token=mesh.secrets["tls"])
        for path in ("agent-ca/rotate?skip=dc2", "machines/revoke?node=dc2-g1"):
            assert weak.request("PUT", f"/v1/operator/{path}")[0] == 403
        assert "Permission denied" in command(world, client, "tls", "ca", "status")[1]

        with mesh.losing_no_call(mesh.routes("dc1", "dc2")):
            assert tls_command(world, server, "ca", "rotate", "-detach")[0] == 0
            code, text = tls_command(world, client, "ca", "rotate")
            assert code == 0, text
            (new_root,) = bundles(world)
            assert old_root not in new_root
            assert not any(accepts(world, host, old) for host in world.servers())
            before = [shown(world, host) for host in world.hosts]

            def all_have_renewed() -> None:
                assert not any(shown(world, host) in before for host in world.hosts)
                assert shown(world, client, GRPC_TLS_PORT) not in before

            settles(all_have_renewed)
            proof.whole(world)

        world.agent(client).kill()
        world.start_agent(client)
        _has_connected(envoy, 2)
        assert not list(world.directory.glob("*/data/tls/first-ca.json"))
        assert not any("PRIVATE KEY" in process.log.read_text() for process in world.processes())
