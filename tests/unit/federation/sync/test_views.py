"""The primary sends each site exactly its view, and only if the site may have it."""

import random
from contextlib import suppress
from copy import replace
from functools import partial
from typing import Any

import pytest
from msgspec.structs import asdict

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import NOBODY, Authorizer
from proconsul.domain.base import encode, raw_bytes
from proconsul.domain.branch_config.entries import claim_placeholders, entry_for
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.sync import (
    ChangesRequest,
    ChangesResponse,
    KnownRows,
    RowKind,
    UnitChangesRequest,
)
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.config_entries.keys import key_of
from proconsul.federation.sync.acl_rows import ACL_TABLES, decode_acl, id_of
from proconsul.federation.sync.config_rows import decode_entry, key_parts
from proconsul.federation.sync.transfer import Transfer
from proconsul.federation.sync.tree import StoredTree, empty_tree
from proconsul.rpc import methods
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import Call
from proconsul.server.acl.branch_view import BranchAcls
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.errors import ProconsulError
from proconsul.util.steps import run_to_completion
from tests.support.endpoint_support import authorizer_for
from tests.support.replication_support import RULES, Datacenter, federated

pytestmark = pytest.mark.virtual_time

SHOPS = ("shop1", "shop2")
SCOPES = (None, ["shop1"], ["shop2", "dc1"], ["dc1"])


async def request_changes(
    primary: Datacenter, kinds: list[RowKind], call: Call, request: ChangesRequest, **fields: Any
) -> ChangesResponse:
    given = asdict(request) | {
        "site": call.branch or "dc3",
        "kinds": list(map(str, kinds)),
        "capabilities": THIS_BUILD.capabilities.to_tag(),
    }
    return await primary.publisher.changes(UnitChangesRequest(**given | fields), call)


def confine(primary: Datacenter, *names: str) -> None:
    primary.membership.learn(Membership.of(Roles(confined=dict.fromkeys(names, 0))))


class Shop:
    """Receives the view of one branch."""

    def __init__(self, primary: Datacenter, name: str, kinds: list[RowKind]) -> None:
        async def no_rows(_prefix: str) -> StoredTree:
            return empty_tree(SortedRows())

        self.name = name
        self.tag = ""
        self._kinds = kinds
        self._call = partial(request_changes, primary, kinds, Call(NOBODY, None, name))
        self._transfer = Transfer(no_rows)

    async def receive(
        self, readable: Capability = THIS_BUILD.capabilities
    ) -> dict[RowKind, SortedRows[Any]]:
        stored = {kind.prefix: KnownRows() for kind in self._kinds}
        call = partial(self._call, capabilities=readable.to_tag())
        self.tag = (await self._transfer.run(call, stored, "")).tag
        return {kind: self._transfer.trees[kind.prefix].rows for kind in self._kinds}


def comparable(row: Any) -> Any:
    """Each datacenter has its own indexes, and fills in the names of links."""
    links = {
        field: [link.id for link in getattr(row, field) or ()]
        for field in ("policies", "roles")
        if hasattr(row, field)
    }
    rules = {"rules": ""} if id_of(row) == t.POLICY_MANAGEMENT_ID else {}
    return replace(row, create_index=0, modify_index=0, **links, **rules)


async def change_acls(primary: Datacenter, rng: random.Random, accessors: list[str]) -> None:
    def existing(kind: RowKind, most: int) -> list[Any]:
        rows = ACL_TABLES[kind].rows(primary.store.tables).values()
        ours = [row for row in rows if not id_of(row).startswith("0000")]
        return rng.sample(ours, min(len(ours), rng.choice((0, 1, most, most))))

    def links(kind: RowKind) -> list[t.ACLLink]:
        return [t.ACLLink(row.id) for row in existing(kind, 2)]

    kind = rng.choice(list(ACL_TABLES))
    noun = ACL_TABLES[kind].noun
    old_id = next(map(id_of, existing(kind, 1)), "")
    name = f"name{rng.randrange(6)}"
    services = [t.ACLServiceIdentity("web", rng.choice(SCOPES))] * (rng.random() < 0.2)
    grants = {"policies": links(RowKind.POLICIES), "service_identities": services}
    if old_id and rng.random() < 0.2:
        await primary.rpc(METHODS[f"ACL.{noun.title()}Delete"], **{f"{noun}_id": old_id})
    elif kind is RowKind.POLICIES:
        policy = t.ACLPolicy(id=old_id, name=name, datacenters=rng.choice(SCOPES))
        await primary.rpc(methods.ACL_POLICY_SET, policy=policy)
    elif kind is RowKind.ROLES:
        await primary.rpc(methods.ACL_ROLE_SET, role=t.ACLRole(id=old_id, name=name, **grants))
    else:
        token = t.ACLToken(
            accessor_id=old_id or rng.choice(accessors),
            roles=links(RowKind.ROLES),
            local=rng.random() < 0.1,
            **grants,
        )
        await primary.rpc(methods.ACL_TOKEN_SET, acl_token=token, create=not old_id)


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.ci if seed else ()) for seed in range(6)]
)
async def test_a_branch_gets_its_view_of_the_acls_and_a_new_tag_only_with_a_new_view(
    seed: int,
) -> None:
    rng = random.Random(seed)
    async with federated(seed) as pair:
        primary = pair.primary
        await pair.secondary.stop()
        confine(primary, SHOPS[0])
        shops = [Shop(primary, SHOPS[0], list(ACL_TABLES))]
        accessors = [pair.new_id() for _ in range(4)]
        backup = primary.backup()
        tags: dict[tuple[str, str], str] = {}
        for step in range(80):
            for _ in range(rng.choice((1, 1, 4))):
                with suppress(ProconsulError):
                    await change_acls(primary, rng, accessors)
            if step == 20:
                backup = primary.backup()
            elif step == 40:
                confine(primary, *SHOPS)
                shops.append(Shop(primary, SHOPS[1], list(ACL_TABLES)))
            elif step == 60:
                primary.restore(backup)
            for shop in shops:
                view = BranchAcls(primary.store.acl, primary.membership.ledger, shop.name)
                seen = []
                for kind, rows in (await shop.receive()).items():
                    table = ACL_TABLES[kind]
                    listed = run_to_completion(primary.store.acl.all(table)).value
                    copies = sorted(filter(None, map(getattr(view, table.noun), listed)), key=id_of)
                    seen += [comparable(decode_acl(kind, row)) for row in rows.values()]
                    assert seen[len(seen) - len(rows) :] == list(map(comparable, copies))
                assert tags.setdefault((shop.name, repr(encode(seen))), shop.tag) == shop.tag


async def test_each_branch_gets_its_own_copies_of_entries() -> None:
    async with federated() as pair:
        primary = pair.primary
        confine(primary, *SHOPS)
        shops = [Shop(primary, name, [RowKind.ENTRIES]) for name in SHOPS]
        keys = {"Remote": {"URI": "https://example.com/keys"}}
        forwarding = {"HeaderName": "claims"}
        for change in (
            partial(primary.write, "service-defaults", "web", Meta={"note": "secret"}),
            partial(primary.write, "service-defaults", "web", Meta={"branches": "shop2"}),
            partial(primary.write, "terminating-gateway", "out", Meta={"branches": "*"}),
            partial(
                primary.write, "jwt-provider", "sso", JSONWebKeySet=keys, Forwarding=forwarding
            ),
            partial(primary.write, "shared-keys", "prices", Prefix="p/", Datacenters=["shop1"]),
            partial(primary.write, "terminating-gateway", "out"),
            partial(primary.delete, "jwt-provider", "sso"),
        ):
            await change()
            entries = primary.store.config_entries.all().value
            for shop in shops:
                copies = [entry_for(entry, shop.name, set(SHOPS)) for entry in entries]
                expected: list[c.ConfigEntry] = [
                    *filter(None, copies),
                    *claim_placeholders(entries),
                ]
                rows = (await shop.receive())[RowKind.ENTRIES].items()
                received = [
                    decode_entry(key_parts(RowKind.ENTRIES, key)[0], row)[1] for key, row in rows
                ]
                assert received == sorted(map(content, expected), key=key_of)


@pytest.mark.parametrize(
    ("rules", "served"),
    [
        (RULES, "config-entries intentions directories acl-policies acl-roles acl-tokens"),
        (RULES.replace('acl = "write"', 'acl = "read"'), "intentions acl-policies acl-roles"),
        (
            RULES + 'service "db" { policy = "deny" }',
            "directories acl-policies acl-roles acl-tokens",
        ),
        (RULES + 'mesh = "deny"', "intentions directories acl-policies acl-roles acl-tokens"),
        ('operator = "write"', ""),
    ],
)
async def test_a_full_member_gets_all_rows_of_a_kind_or_none(rules: str, served: str) -> None:
    async def is_served(kind: RowKind, authorizer: Authorizer) -> bool:
        request = ChangesRequest(known=[KnownRows(kind.prefix)])
        response = await request_changes(pair.primary, [kind], Call(authorizer, None), request)
        assert bool(response.refusal) != bool(response.shares)
        return not response.refusal

    async with federated() as pair:
        kinds = [kind for kind in RowKind if kind is not RowKind.LIVE_TOKENS]
        found = [kind for kind in kinds if await is_served(kind, authorizer_for(rules))]
        assert found == served.split()


async def test_a_branch_cannot_get_the_rows_of_another_site() -> None:
    async with federated() as pair:
        primary = pair.primary
        confine(primary, *SHOPS)
        secret, _ = await primary.new_token("")
        request = ChangesRequest(
            known=[KnownRows(RowKind.TOKENS.prefix, "", raw_bytes(bytes(range(256))))]
        )
        ask = partial(request_changes, primary, [RowKind.TOKENS], Call(NOBODY, None, "shop1"))
        shop = Shop(primary, "shop1", [RowKind.TOKENS])
        await shop.receive()
        for site in ("dc2", "shop2"):
            response = await ask(request, site=site)
            assert response.tag == shop.tag
            assert secret.encode() not in encode(response)
        with pytest.raises(PermissionDeniedError):
            await request_changes(primary, [RowKind.TOKENS], Call(NOBODY, None, "removed"), request)
