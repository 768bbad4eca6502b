"""A planned promotion loses no call. `test_promotion_under_calls_in_full` also kills leaders."""

from pathlib import Path

import pytest

from proconsul.dev.waiting import equals, until
from proconsul.testing.worlds import AclSpec, Worlds, world_spec
from tests.e2e.e2e_support import command, settles
from tests.e2e.role_changes import CallingMesh, promote

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(300), pytest.mark.ci]


def test_no_call_is_lost_until_all_sidecars_use_the_new_primarys_root(worlds: Worlds) -> None:
    with worlds(world_spec(2, acl=AclSpec())) as world:
        mesh = CallingMesh(world)
        mesh.start("dc1", "dc2")
        # Calls may pass before the primary has verified the servers of dc2.
        settles(lambda: promote(world, "dc2", "-dry-run"))
        old_root = mesh.active_root("dc1")

        def root_has_changed() -> None:
            assert mesh.active_root("dc1") != old_root

        with mesh.losing_no_call(mesh.routes("dc1", "dc2")):
            promote(world, "dc2")
            settles(root_has_changed)
            mesh.new_sidecar_works("dc1", "dc1", "dc2")
            mesh.leaves_follow("dc2", "dc1", "dc2")


@pytest.mark.nightly
def test_snapshots_from_before_a_promotion_cost_no_call(worlds: Worlds, tmp_path: Path) -> None:
    acl = AclSpec()
    with worlds(world_spec(2, acl=acl)) as world:

        def snapshot(verb: str, name: str) -> None:
            arguments = (
                "snapshot",
                *verb.split(),
                f"-token={acl.master}",
                f"{tmp_path}/{name}.snap",
            )
            status, output = command(world, world.gateways(name)[0], *arguments)
            assert status == 0, output

        mesh = CallingMesh(world)
        mesh.start("dc1", "dc2")
        settles(lambda: promote(world, "dc2", "-dry-run"))
        old_root = mesh.active_root("dc1")
        snapshot("save", "dc1")
        snapshot("save", "dc2")
        promote(world, "dc2")
        until(lambda: mesh.active_root("dc1") != old_root, accept=equals(True))
        mesh.leaves_follow("dc2", "dc1", "dc2")
        root = mesh.active_root("dc2")

        with mesh.losing_no_call(mesh.routes("dc1", "dc2")):
            for name in ("dc2", "dc1"):
                snapshot("restore -access=restore", name)
                assert mesh.active_root(name) == root
                mesh.new_sidecar_works(name, "dc1", "dc2")
