"""Which changes a primary records, so that its successor can repeat them after a forced promotion."""

from copy import replace
from itertools import product
from typing import Any

import pytest
from msgspec import Raw

from proconsul.compat.releases import CONSUL_1_16
from proconsul.domain.acl.requests import ACLTokenBatchDeleteRequest
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.base import encode, raw_time
from proconsul.domain.federation import states
from proconsul.domain.federation.deletions import AccessKey
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.domain.kv.txn import TxnOp, TxnRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.transaction import EntryTransaction, TransactionChange
from proconsul.domain.mesh.intentions import types as ixn
from proconsul.server.writes.access_journal import pages
from proconsul.state.table import TOKENS
from tests.support.endpoint_support import ServerInMemory

ID = "aaaaaaaa-0000-4000-8000-00000000000{}".format
TOKEN = ACLToken(ID(1), ID(2))
WEB = AccessKey(destination="db", source="web")
ALLOW = {"Action": "allow"}
DENY = {"Action": "deny"}


def with_other_site(primary: str = "dc1") -> ServerInMemory:
    """Returns the leader of dc1, which knows dc2."""
    server = ServerInMemory(primary=primary)
    for name in ("dc1", "dc2"):
        state = states.FederationState(name)
        request = states.FederationStateRequest(op=states.FEDERATION_UPSERT, state=state)
        server.commit(MessageType.FEDERATION_STATE, request)
    return server


def journal(server: ServerInMemory) -> list[tuple[AccessKey, bool]]:
    """Returns the keys, each with True for a deletion."""
    return [(row.key, row.is_deletion) for page in pages(server.store) for row in page.changes]


async def delete_token(server: ServerInMemory, token: ACLToken) -> None:
    server.store.write(server.index, lambda tx: TOKENS.put(tx, token))
    request = ACLTokenBatchDeleteRequest([ID(9), token.accessor_id])
    await server.apply(MessageType.ACL_TOKEN_DELETE, request)


async def write(
    server: ServerInMemory, kind: str, name: str, op: str = "upsert", **raw: Any
) -> None:
    entry = from_map({"Kind": kind, "Name": name, **raw}).normalize()
    await server.apply(MessageType.CONFIG_ENTRY, ConfigEntryRequest(op, "dc1", entry))


async def write_web(server: ServerInMemory, source: dict[str, Any] | None) -> None:
    sources = [{"Name": "api", **DENY}, *([{"Name": "web", **source}] if source else [])]
    await write(server, "service-intentions", "db", Sources=sources)


@pytest.mark.parametrize(
    ("token", "is_recorded"),
    [
        (TOKEN, True),
        (replace(TOKEN, local=True), False),
        (replace(TOKEN, raw_expiration_time=raw_time(10**18)), False),
    ],
)
async def test_a_deleted_token_is_recorded_if_it_could_still_work_elsewhere(
    token: ACLToken, is_recorded: bool
) -> None:
    server = with_other_site()
    await delete_token(server, token)
    assert journal(server) == [(AccessKey(ID(1)), True)] * is_recorded


@pytest.mark.parametrize("obstacle", ["is a secondary", "has only a branch", "has Consul in Raft"])
async def test_nothing_is_recorded_where_no_promotion_can_follow(obstacle: str) -> None:
    server = with_other_site("dc2" if obstacle == "is a secondary" else "dc1")
    if obstacle == "has only a branch":
        await server.membership.commit(Roles().with_branch("dc2"))
    if obstacle == "has Consul in Raft":
        server.run_beside(CONSUL_1_16)
    else:
        await write_web(server, ALLOW)
        await write_web(server, None)
    await delete_token(server, TOKEN)
    assert journal(server) == []


@pytest.mark.parametrize("is_forced", [False, True])
async def test_a_lost_allowance_is_recorded_and_after_a_forced_promotion_also_a_written_one(
    is_forced: bool,
) -> None:
    server = with_other_site()
    promotion = Promotion(epoch=1, primary="dc1", previous="dc2", forced=is_forced)
    await server.membership.commit(Roles().promoted(promotion))
    await write(server, "service-defaults", "db", Protocol="http")
    paths = [{"Permissions": [ALLOW | {"HTTP": {"PathPrefix": path}}]} for path in ("/a", "/b")]
    allowing = ALLOW, ALLOW | {"Description": "edited"}, *paths
    for old, new in product((None, DENY, *allowing), repeat=2):
        await write_web(server, old)
        earlier = len(journal(server))
        await write_web(server, new)
        is_lost = old in allowing and new not in allowing
        is_written = is_forced and new in allowing and new != old
        assert journal(server)[earlier:] == [(WEB, is_lost)] * (is_lost or is_written)


async def test_a_transaction_is_recorded_like_a_single_write() -> None:
    server = with_other_site()
    await write_web(server, ALLOW)
    change = TransactionChange("delete", "service-intentions", "db", server.index)
    request = EntryTransaction(directory="d", changes=(change,))
    await server.apply(MessageType.ENTRY_TRANSACTION, request)
    assert journal(server) == [(WEB, True)]


@pytest.mark.parametrize("is_in_transaction", [False, True])
async def test_an_intention_that_is_deleted_by_its_id_is_recorded(is_in_transaction: bool) -> None:
    server = with_other_site()
    row = ixn.Intention(ID(3), source_name="web", destination_name="db", action="allow")
    for op, intention in ((ixn.CREATE, ixn.completed(row)), (ixn.DELETE, ixn.Intention(ID(3)))):
        request = ixn.IntentionRequest(op=op, intention=intention)
        if is_in_transaction:
            await server.apply(
                MessageType.TXN, TxnRequest(ops=[TxnOp(intention=Raw(encode(request)))])
            )
        else:
            await server.apply(MessageType.INTENTION, request)
    assert journal(server) == [(WEB, True)]


@pytest.mark.parametrize("group", ["named", "unused"])
async def test_a_member_that_leaves_a_group_is_recorded_if_an_intention_names_the_group(
    group: str,
) -> None:
    server = with_other_site()
    for name in ("named", "unused"):
        await write(server, "datacenter-group", name, Datacenters=["stays", "leaves"])
    await write_web(server, ALLOW | {"DestinationGroup": "named"})
    await write(server, "datacenter-group", group, Datacenters=["stays"])
    member = AccessKey(destination_datacenter="leaves", destination_group="named")
    assert journal(server) == [(member, True)] * (group == "named")


async def test_the_members_of_a_group_that_is_deleted_with_its_intentions_are_recorded() -> None:
    server = with_other_site()
    await write(server, "datacenter-group", "eu", Datacenters=["dc2"])
    await write_web(server, DENY | {"DestinationGroup": "eu"})
    changes = (
        TransactionChange("delete", "datacenter-group", "eu", server.index - 1),
        TransactionChange("delete", "service-intentions", "db", server.index),
    )
    await server.apply(
        MessageType.ENTRY_TRANSACTION, EntryTransaction(directory="d", changes=changes)
    )
    assert journal(server) == [
        (AccessKey(destination_datacenter="dc2", destination_group="eu"), True)
    ]
