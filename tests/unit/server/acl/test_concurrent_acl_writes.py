"""Two operators write the same token, policy, role or binding rule at the same moment."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import replace
from typing import Any

import pytest

from proconsul.app.server import Server
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.errors import RowChangedError
from proconsul.domain.log.messages import MessageType
from proconsul.rpc.methods import METHODS
from proconsul.settings.acl import AclSettings
from proconsul.state.table import AUTH_METHODS, BINDING_RULES, POLICIES, ROLES, TOKENS, Table
from proconsul.telemetry.metrics import Metrics
from tests.support.issuer_support import Issuer
from tests.support.server_support import running, server_config

ID = "5a000000-0000-0000-0000-000000000001"
OTHER_ID = "5a000000-0000-0000-0000-000000000002"
ROOT = t.ACLToken(accessor_id="a", secret_id="root", policies=[t.ACLLink(t.POLICY_MANAGEMENT_ID)])


@asynccontextmanager
async def _leader() -> AsyncIterator[Server]:
    settings = AclSettings(enabled=True, default_policy="deny")
    server = Server(server_config("s1", bootstrap=True, acl=settings), Metrics())
    async with running(server):
        async with asyncio.timeout(20):
            while not server.store.acl.by_id(POLICIES, t.POLICY_MANAGEMENT_ID).value:  # noqa: ASYNC110 - the leader writes it
                await asyncio.sleep(0.01)
        await server.context.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([ROOT]))
        yield server


async def _call(server: Server, name: str, **fields: Any) -> Any:
    method = METHODS[f"ACL.{name}"]
    return await server.call(method, method.request(token=ROOT.secret_id, **fields))


def _stored(server: Server, table: Table[Any]) -> list[Any]:
    return [row for row in table.rows(server.store.tables).values() if row.description == "ours"]


ROWS = [
    ("Token", "acl_token", TOKENS, t.ACLToken()),
    ("Policy", "policy", POLICIES, t.ACLPolicy(name="p")),
    ("Role", "role", ROLES, t.ACLRole(name="r")),
    (
        "BindingRule",
        "binding_rule",
        BINDING_RULES,
        t.ACLBindingRule(auth_method="m", bind_type="service", bind_name="web"),
    ),
]


async def test_only_one_of_two_updates_with_the_same_index_is_written() -> None:
    method = t.ACLAuthMethod("m", type="jwt", config=Issuer().config())
    async with _leader() as server:
        for noun, field, table, new in (("AuthMethod", "auth_method", AUTH_METHODS, method), *ROWS):
            row = await _call(server, f"{noun}Set", **{field: new})
            update = {field: replace(row, description="ours"), "cas": row.modify_index}
            results = await asyncio.gather(
                *(_call(server, f"{noun}Set", **update) for _ in range(2)), return_exceptions=True
            )
            written = [result for result in results if not isinstance(result, RowChangedError)]
            assert written == _stored(server, table)


@pytest.mark.parametrize(("noun", "field", "table", "row"), ROWS)
async def test_an_update_does_not_bring_back_a_row_that_is_being_deleted(
    noun: str, field: str, table: Table[Any], row: Any
) -> None:
    async with _leader() as server:
        method = t.ACLAuthMethod("m", type="jwt", config=Issuer().config())
        await _call(server, "AuthMethodSet", auth_method=method)
        row = await _call(server, f"{noun}Set", **{field: replace(row, description="ours")})
        named = {"token_id": row.accessor_id} if table is TOKENS else {f"{field}_id": row.id}
        _, update = await asyncio.gather(
            _call(server, f"{noun}Delete", **named),
            _call(server, f"{noun}Set", **{field: row}),
            return_exceptions=True,
        )
        assert _stored(server, table) == []
        assert "cannot find" in str(update).lower()


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (t.ACLToken(accessor_id=ID), t.ACLToken(accessor_id=ID)),
        (t.ACLToken(secret_id=ID), t.ACLToken(secret_id=ID)),
        (t.ACLToken(accessor_id=ID), t.ACLToken(accessor_id=OTHER_ID, secret_id=ID)),
    ],
)
async def test_only_one_of_two_new_tokens_gets_an_id(first: t.ACLToken, second: t.ACLToken) -> None:
    """With one accessor, the older token could be neither replicated nor deleted, and stayed valid."""
    async with _leader() as server:
        tokens = (replace(token, description="ours") for token in (first, second))
        created, refused = await asyncio.gather(
            *(_call(server, "TokenSet", acl_token=token, create=True) for token in tokens),
            return_exceptions=True,
        )
        assert _stored(server, TOKENS) == [created]
        assert "is already in use" in str(refused)
