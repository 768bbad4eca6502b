"""A secondary gets new tokens without the full list, and any other change with it (ADR 67)."""

from __future__ import annotations

import random
from unittest import mock

import pytest
from msgspec.structs import replace

from proconsul.domain.acl import types as t
from proconsul.rpc import methods
from proconsul.server.acl.replicated import ReplicatedTokens
from tests.support.replication_support import Pair, federated

pytestmark = pytest.mark.virtual_time


async def create(pair: Pair, secret: str = "") -> t.ACLToken:
    return await pair.primary.rpc(
        methods.ACL_TOKEN_SET, acl_token=t.ACLToken(secret_id=secret), create=True
    )


async def test_only_a_deletion_makes_the_secondary_compare_all_tokens() -> None:
    async with federated() as pair:
        await pair.converged()
        with mock.patch.object(
            ReplicatedTokens, "mine", autospec=True, side_effect=ReplicatedTokens.mine
        ) as compare:
            token = await create(pair)
            await pair.converged()
            assert not compare.called
            await pair.primary.rpc(methods.ACL_TOKEN_DELETE, token_id=token.accessor_id)
            await pair.converged()
            assert compare.called


async def test_a_cursor_yields_additions_only_if_nothing_else_has_changed() -> None:
    rng = random.Random(0)
    async with federated() as pair:
        primary = pair.primary
        acl = primary.store.acl
        assert acl.tokens_added(pair.secondary.store.acl.token_cursor()).value is None
        for _ in range(25):
            old = await create(pair)
            cursor = acl.token_cursor()
            added = [(await create(pair)).accessor_id for _ in range(rng.randrange(3))]
            change = rng.choice(("none", "update", "delete", "reuse", "policy", "restore"))
            if change == "update":
                await primary.rpc(methods.ACL_TOKEN_SET, acl_token=replace(old, description="new"))
            if change in ("delete", "reuse"):
                await primary.rpc(methods.ACL_TOKEN_DELETE, token_id=old.accessor_id)
            if change == "reuse":
                await create(pair, old.secret_id)
            if change == "policy":
                await primary.rpc(methods.ACL_POLICY_SET, policy=t.ACLPolicy(name=old.accessor_id))
            if change == "restore":
                primary.restore(primary.backup())
            found = acl.tokens_added(cursor).value
            assert (found and [row.accessor_id for row in found]) == (
                sorted(added) if change == "none" else None
            )
        await pair.converged()
