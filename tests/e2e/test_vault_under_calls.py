"""A federation moves its CA to real Vaults, changes its primary, and moves back, under continuous calls."""

from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from proconsul.dev import proof
from proconsul.testing.worlds import AclSpec, Worlds, world_spec
from tests.e2e.e2e_support import settles
from tests.e2e.role_changes import CallingMesh, promote, restart_with
from tests.support.vault_support import Vault

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(900), pytest.mark.nightly]

BOTH = ("dc1", "dc2")


def test_no_call_is_lost(worlds: Worlds, tmp_path: Path) -> None:
    with worlds(world_spec(2, acl=AclSpec())) as world, ExitStack() as stack:
        mesh = CallingMesh(world)
        vaults: list[Vault] = []
        for host in world.servers():
            vault = Vault(tmp_path / f"vault-{host.label}", partial(world.network.connect, host))
            vaults.append(stack.enter_context(vault.running(world.network.command(host, []))))
        mesh.start(*BOTH)
        roots = [mesh.active_root("dc1")]

        def configure(datacenter: str, provider: str, config: dict[str, Any]) -> None:
            api = world.api(world.gateways(datacenter)[0])
            api.put("/v1/connect/ca/configuration", {"Provider": provider, "Config": config})

        def all_use_a_new_root(primary: str) -> None:
            def has_changed() -> None:
                assert mesh.active_root(primary) not in roots

            settles(has_changed)
            roots.append(mesh.active_root(primary))
            mesh.leaves_follow(primary, *BOTH)
            mesh.new_sidecar_works("dc1", *BOTH)

        with mesh.losing_no_call(mesh.routes(*BOTH)):
            configure("dc2", "vault", vaults[1].ca_config("root", "dc2", approle=True, ttl="20s"))
            configure("dc1", "vault", vaults[0].ca_config("root", "dc1"))
            all_use_a_new_root("dc1")
            with vaults[0].sealed():
                restart_with(world, world.servers("dc1")[0])
                proof.ready(world, 120)
            promote(world, "dc2")
            all_use_a_new_root("dc2")
            configure("dc1", "consul", {})
            configure("dc2", "consul", {})
            all_use_a_new_root("dc2")
