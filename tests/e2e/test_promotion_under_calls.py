"""A planned promotion loses no call. `soak_promotion_under_calls` has three servers, and kills leaders."""

from __future__ import annotations

import pytest

from proconsul.testing.worlds import AclSpec, Worlds, world_spec
from tests.e2e.e2e_support import settles
from tests.e2e.role_changes import CallingMesh, promote

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(300)]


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
