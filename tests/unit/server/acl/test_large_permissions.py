"""Tokens with very many rules and links are resolved and listed in small steps."""

import asyncio
import itertools
import random
import sys
import uuid
from collections.abc import Callable
from typing import Any

import pytest

from proconsul.acl.remote_rows import Environment
from proconsul.acl.resolver import TokenResolver
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.names import NameScope
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.server.acl.source import StoreSource
from proconsul.settings.acl import AclSettings
from proconsul.state.fsm import Fsm
from proconsul.telemetry.metrics import Metrics
from tests.support.call_counts import Calls
from tests.support.endpoint_support import authorizer_for

LINKS = [t.ACLLink(str(uuid.UUID(int=1000 + number))) for number in range(1000)]


class World:
    """A server's state and the resolver on it. Each loop iteration has time for one step."""

    def __init__(self) -> None:
        self.fsm = Fsm()
        self._indexes = itertools.count(10)
        settings = AclSettings(enabled=True, default_policy="deny")
        unused: Any = None
        self.resolver = TokenResolver(
            settings,
            StoreSource(self.fsm.store, settings, int, is_primary=True),
            Environment("dc1", "dc1", unused, unused, float, int, Metrics()),
        )

    def apply(self, type_: MessageType, request: Any) -> None:
        assert self.fsm.apply(next(self._indexes), encode_command(type_, request)) is None

    def policies(self, count: int, rules: int, level: str = "read") -> list[t.ACLLink]:
        rows = [
            t.ACLPolicy(
                id=link.id,
                name=f"p{at}",
                rules="".join(f'key "{at}/{n}" {{ policy = "{level}" }}\n' for n in range(rules)),
            )
            for at, link in enumerate(LINKS[:count])
        ]
        self.apply(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest(rows))
        return LINKS[:count]

    def roles(self, count: int) -> list[t.ACLLink]:
        links = self.policies(1000, 1)
        rows = [t.ACLRole(id=link.id, name=link.id, policies=links) for link in LINKS[:count]]
        self.apply(MessageType.ACL_ROLE_SET, r.ACLRoleBatchSetRequest(rows))
        return LINKS[:count]

    def token(self, **fields: Any) -> None:
        token = t.ACLToken(accessor_id="a", secret_id="s", **fields)
        self.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))


@pytest.mark.ci
@pytest.mark.parametrize(
    "fields",
    [
        lambda world: {"policies": world.policies(1000, 4)},
        lambda world: {"policies": world.policies(1, 4000)},
        lambda world: {"roles": world.roles(20)},
        lambda _: {"service_identities": [t.ACLServiceIdentity(f"s{n}") for n in range(500)]},
    ],
    ids=["policies", "rules", "roles", "identities"],
)
async def test_a_large_token_is_resolved(
    fields: Callable[[World], dict[str, Any]],
) -> None:
    world = World()
    world.token(**fields(world))
    await world.resolver.resolve("s")
    permissions = world.resolver.known("s")
    assert permissions is not None
    assert permissions.key_read("0/0") or permissions.service_write("s499")
    assert not permissions.key_read("other")


async def test_permissions_that_changed_during_a_resolution_are_not_cached() -> None:
    world = World()
    world.token(policies=world.policies(200, 4))
    assert world.resolver.known("s") is None
    earlier = asyncio.ensure_future(world.resolver.resolve("s"))
    for _ in range(50):
        await asyncio.sleep(0)
    world.policies(1, 1, "deny")
    assert (await earlier).key_read("0/0")
    assert not (world.resolver.known("s") or await world.resolver.resolve("s")).key_read("0/0")


def test_queries_about_all_names_do_not_walk_the_rules() -> None:
    permissions = authorizer_for(
        "".join(f'service "{n}" {{ policy = "read" }}\n' for n in range(500))
    )
    keys = authorizer_for("".join(f'key "{n}" {{ policy = "read" }}\n' for n in range(500)))
    calls = Calls()
    sys.setprofile(calls.note)
    try:
        found = (
            permissions.writes_anything(),
            permissions.service_write_any(),
            len(keys.key_scopes("")),
        )
    finally:
        sys.setprofile(None)
    assert found == (False, False, 500)
    assert calls.count < 200


@pytest.mark.parametrize("seed", range(20))
def test_the_scopes_are_the_outermost_readable_rules_below_the_prefix(seed: int) -> None:
    rng = random.Random(seed)
    names = ["".join(chars) for size in range(4) for chars in itertools.product("ab", repeat=size)]
    rules = rng.sample([NameScope(name, kind) for name in names for kind in (True, False)], 14)
    readable = sorted(rules[:9], key=lambda scope: (scope.name, not scope.is_prefix))
    permissions = authorizer_for(
        "".join(
            f'key{"_prefix" * rule.is_prefix} "{rule.name}"'
            f' {{ policy = "{"read" if rule in readable else "deny"}" }}\n'
            for rule in rules
        )
    )
    for prefix in names:
        below = [scope for scope in readable if scope.name.startswith(prefix)]
        outermost = [
            scope
            for at, scope in enumerate(below)
            if not any(over.is_prefix and scope.name.startswith(over.name) for over in below[:at])
        ]
        whole = [NameScope(prefix, is_prefix=True)]
        assert permissions.key_scopes(prefix) == (
            whole if permissions.key_read(f"{prefix}x") else outermost
        )
