"""The primary is a real Consul with ACLs that deny by default: a secondary of ours whose replication
token is missing, unknown or too weak says so, and federates as soon as it is right."""

import json
from collections.abc import Iterator
from typing import Any
from uuid import uuid4

import pytest

from proconsul.dev import proof
from proconsul.dev.api import Api
from proconsul.dev.pki import REPLICATION_RULES
from proconsul.dev.spec import DatacenterSpec, Software, WorldSpec
from proconsul.dev.waiting import Missing
from proconsul.dev.world import World
from proconsul.testing.worlds import Worlds
from tests.e2e.e2e_support import failing_row, measured, proven, status_shows

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]

MASTER = str(uuid4())
OURS: dict[str, object] = {}
"""The secondary's settings, as a test has them now."""


@pytest.fixture(scope="module")
def world(worlds: Worlds) -> Iterator[World]:
    tokens = {"master": MASTER, "agent": MASTER, "default": MASTER}
    acl = {"enabled": True, "default_policy": "deny", "tokens": tokens}
    primary = DatacenterSpec("dc1", software=Software.CONSUL, agent_config={"acl": acl})
    spec = WorldSpec(
        (primary, DatacenterSpec("dc2", agent_config=OURS)),
        agent_config={"retry_interval_wan": "1s", "performance": {"raft_multiplier": 1}},
    )
    with worlds(spec) as world:
        yield world
        proof.isolated(world)


def _restart_with(world: World, token: str) -> None:
    OURS["acl"] = {"tokens": {"replication": token}}
    server = world.host("dc2-s1")
    world.agent(server).kill()
    world.start_agent(server)


def _denied(world: World, *phrases: str) -> dict[str, Any]:
    """The row of dc1 as the secondary's server sees it, once it tells of all these messages."""
    row = failing_row(world, world.host("dc2-s1"), "dc1")
    if row.get("Hop") != "ACL" or row["Cause"] != "acl":
        raise Missing(f"{row.get('Hop')}: {row.get('Cause')}: {row.get('Reason')}")
    reported = f"{row['Reason']} | {row['Remedy']}"
    if missing := [word for word in phrases if word not in reported]:
        raise Missing(f"{missing} in {reported}")
    print(f"[reason] {reported}")
    return row


def _token(api: Api, right: str) -> str:
    """A new token of the primary with `operator = "<right>"`."""
    name = f"operator-{right}"
    api.put("/v1/acl/policy", {"Name": name, "Rules": f'operator = "{right}"'})
    made = json.loads(api.put("/v1/acl/token", {"Policies": [{"Name": name}]}))
    return str(made["SecretID"])


def test_the_missing_permission_is_named_until_there_is_none(world: World) -> None:
    measured(
        "without a token",
        lambda: _denied(
            world, "Permission denied", "no replication token is set", 'operator = "write"'
        ),
    )
    status_shows(world, world.host("dc2-s1"), 1, "ACL fails (acl)")

    _restart_with(world, str(uuid4()))
    measured("with an unknown token", lambda: _denied(world, "does not know the replication token"))

    primary = world.api(world.host("dc1-s1"))
    _restart_with(world, _token(primary, "read"))
    measured("with one that may only read", lambda: _denied(world, 'lacks operator = "write"'))

    _restart_with(world, _token(primary, "write"))
    proven("with one that may write", proof.federation_states, world)
    proven("servers alive", proof.wan_alive, world)
    status_shows(world, world.host("dc2-s1"), 1, "may not read every intention")

    policy = primary.get("/v1/acl/policy/name/operator-write")
    primary.put(f"/v1/acl/policy/{policy['ID']}", {"Name": "all", "Rules": REPLICATION_RULES})
    status_shows(world, world.host("dc2-s1"), 0)
