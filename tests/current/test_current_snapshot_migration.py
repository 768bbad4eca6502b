"""Follows "Migrate by snapshot" of docs/how-to/migrating.md, for one datacenter and for a federation."""

import signal
from pathlib import Path

import pytest

from proconsul.dev import proof
from proconsul.dev.spec import Software
from proconsul.testing.worlds import Worlds
from tests.current.guide_steps import migrate_by_snapshot
from tests.current.meshed_federation import MeshedFederation, federation_spec
from tests.current.snapshot_site import TO_ADMIN, TO_DB, MeshedSite, meshed_site
from tests.current.stored_rows import assert_same_fields, stored_fields
from tests.e2e.deployment_checks import acl_replication_tells_the_truth
from tests.interop.acl_support import acl_ready, call, call_json, cli
from tests.interop.agent_support import OURS, AgentProcess, until
from tests.support.kept_records import FEATURE_GATES, state_in, with_records

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.given("CONSUL")]


def _roots(agent: AgentProcess) -> tuple[str, list[str]]:
    roots = call_json(agent, "GET", "/v1/connect/ca/roots")
    return roots["TrustDomain"], [root["RootCert"] for root in roots["Roots"]]


def _migrate(mesh: MeshedSite, snapshot: Path) -> None:
    server = mesh.site.server
    clients = mesh.site.clients.values()
    for agent in (server, *clients):
        files = f"-config-file={agent.path / 'agent.json'}"
        checked = cli(agent, OURS, "migrate", "check", "-agent-only", files)
        assert checked[0] == 0, checked
    snapshot.write_bytes(with_records(mesh.snapshot(), FEATURE_GATES))
    config = f"-config-file={server.path / 'agent.json'}"
    checked = cli(server, OURS, "migrate", "check", f"-snapshot={snapshot}", config)
    assert checked[0] == 0, checked
    for agent in (server, *clients):
        agent.stop(signal.SIGTERM)
    assert mesh.reaches(TO_DB)

    for name in ("raft", "serf/local.snapshot", "server_metadata.json"):
        (server.path / "data" / name).rename(snapshot.with_name(Path(name).name))
    server.command = OURS
    acl_ready(server.start())
    restored = cli(server, OURS, "snapshot", "restore", str(snapshot))
    assert restored[0] == 0, restored
    assert mesh.reaches(TO_DB)
    for client in clients:
        client.command = OURS
        client.start()


def test_keys_tokens_and_the_mesh_work_after_a_migration_by_snapshot(tmp_path: Path) -> None:
    with meshed_site(tmp_path) as mesh:
        roots = _roots(mesh.site.server)
        _migrate(mesh, tmp_path / "final.snap")

        client = mesh.near
        until(lambda: call(client, "GET", "/v1/kv/app/colour?raw", token=mesh.reader)[2] == "blue")
        assert call(client, "GET", "/v1/kv/private", token=mesh.reader)[0] == 403
        assert _roots(client) == roots
        assert FEATURE_GATES in state_in(mesh.snapshot())[1]

        # Only Envoys that follow the new agents notice this change.
        assert not mesh.reaches(TO_ADMIN)
        mesh.intend("admin", "allow")
        until(lambda: mesh.reaches(TO_ADMIN))
        until(lambda: mesh.reaches(TO_DB))
        mesh.intend("db", "deny")
        until(lambda: not mesh.reaches(TO_DB))


@pytest.mark.netns
@pytest.mark.timeout(1800)
def test_a_federation_becomes_ours_by_snapshot_and_goes_back(worlds: Worlds) -> None:
    consul = Software.CURRENT_CONSUL
    with worlds(federation_spec(consul, consul, primary_servers=3)) as world:
        federation = MeshedFederation(world, uses_later_features=True)
        for client in world.clients():
            world.api(client).kv_put("kept/colour", "blue")
        fields = stored_fields(world, federation.version)
        for software in (Software.PROCONSUL, consul):
            for datacenter in ("dc2", "dc1"):
                migrate_by_snapshot(world, datacenter, software, federation.version)
                federation.restart_envoys(datacenter)
                proof.whole(world)
                federation.check_calls()
                federation.check_intentions_change()
                acl_replication_tells_the_truth(world)
                if federation.later:
                    federation.later.check()
                    federation.later.check_writes()
            assert_same_fields(fields, stored_fields(world, federation.version))
