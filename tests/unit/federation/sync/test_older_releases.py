"""Sites that lack a capability of the primary get changes too, and never ignore a restriction."""

import asyncio
from typing import Annotated, Any

import pytest

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import BASELINE, THIS_BUILD, proconsul_release
from proconsul.domain.acl import types as t
from proconsul.domain.base import bytes_of, decode, encode
from proconsul.domain.diagnosis.findings import Severity
from proconsul.domain.diagnosis.replication_errors import diagnose_replication
from proconsul.domain.errors import AclDisabledError
from proconsul.domain.federation.sync import ChangesRequest, KnownRows, RowKind
from proconsul.domain.log.batch import BatchPart
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.service_intentions import SourceIntention
from proconsul.domain.requirements import command_requirements, guarded_needs
from proconsul.federation.sync.acl_rows import decode_acl
from proconsul.federation.sync.branch_rows import BranchValues
from proconsul.federation.sync.config_rows import row_key
from proconsul.federation.sync.publisher import SiteProgress
from proconsul.federation.sync.reduction import ReducedTable, as_release
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.settings.acl import AclSettings
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.steps import run_to_completion
from tests.support.configs import changed
from tests.support.endpoint_support import authorizer_for
from tests.support.replication_support import RULES, Datacenter, federated
from tests.unit.federation.sync.test_views import Shop, confine, request_changes

pytestmark = pytest.mark.virtual_time

# Released capabilities stand for future ones here. `test_sites_awaiting_upgrade.py` invents a real one.
NEWER = Capability.DATACENTER_GROUPS
OLDER = THIS_BUILD.capabilities & ~NEWER
LATEST = list(Capability)[-1]


class Source(SourceIntention, frozen=True, gc=False):
    hours: Annotated[str, NEWER] = ""


class Intentions(c.ServiceIntentionsConfigEntry, frozen=True, gc=False):
    sources: list[Source] | None = None  # type: ignore[assignment]


class RoutePolicy(c.RoutePolicyConfigEntry, frozen=True, gc=False):
    hours: Annotated[str, NEWER] = ""


def table(rows: dict[str, BranchValues]) -> SortedRows[BranchValues]:
    result = SortedRows[BranchValues]()
    for key, row in rows.items():
        result.put(key, row)
    return result


def run_older_server(site: Datacenter, readable: Capability) -> None:
    site.run_beside(proconsul_release(readable))


def test_a_restriction_that_a_branch_cannot_read_arrives_as_a_denial(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(c.ENTRY_TYPES, c.SERVICE_INTENTIONS, Intentions)
    key = row_key(RowKind.INTENTIONS, "db", "")
    entry = Intentions(
        name="db", sources=[Source("a", "allow", hours="9-17"), Source("b", "allow")]
    )
    rows = table({key: BranchValues(encode(entry), {})})

    def actions(readable: Capability) -> list[tuple[str, str, str]]:
        view = run_to_completion(ReducedTable(RowKind.INTENTIONS, readable).view(rows, "shop"))
        copy = decode(view.get(key).of("shop"), Intentions)
        return sorted((row.name, row.action, row.hours) for row in copy.sources)

    assert actions(OLDER) == [("a", "deny", ""), ("b", "allow", "")]
    assert actions(THIS_BUILD.capabilities) == [("a", "allow", "9-17"), ("b", "allow", "")]


def test_only_the_branch_with_an_unreadable_policy_loses_its_routes_and_only_meanwhile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(c.ENTRY_TYPES, c.ROUTE_POLICY, RoutePolicy)
    route = row_key(RowKind.ENTRIES, c.HTTP_ROUTE, "wider")
    policy = row_key(RowKind.ENTRIES, c.ROUTE_POLICY, "admin")
    without = table({route: BranchValues(encode(c.HTTPRouteConfigEntry(name="wider")), {})})
    restricted = without.part()
    restricted.put(policy, BranchValues(None, {"shop1": encode(RoutePolicy(hours="9-17"))}))
    reduced = ReducedTable(RowKind.ENTRIES, OLDER)

    def has_route(rows: SortedRows[BranchValues]) -> list[bool]:
        return [route in run_to_completion(reduced.view(rows, shop)) for shop in ("shop1", "shop2")]

    assert has_route(without) == [True, True]
    assert has_route(restricted) == [False, True]
    assert has_route(without) == [True, True]


def test_branches_of_one_release_share_the_reduced_rows() -> None:
    key = row_key(RowKind.ENTRIES, c.SERVICE_DEFAULTS, "web")
    rows = table({key: BranchValues(encode(c.ServiceConfigEntry(name="web")), {})})
    reduced = ReducedTable(RowKind.ENTRIES, OLDER)
    first, second = (run_to_completion(reduced.view(rows, shop)) for shop in ("shop1", "shop2"))
    assert first is second


def test_a_branch_cannot_state_a_combination_that_no_release_has() -> None:
    assert as_release(BASELINE.capabilities) == BASELINE.capabilities
    assert as_release(THIS_BUILD.capabilities) == THIS_BUILD.capabilities
    assert NEWER not in as_release(~Capability.TOKEN_NAMES)


async def test_a_branch_gets_a_field_only_while_all_its_servers_can_store_it() -> None:
    async with federated() as pair:
        primary = pair.primary
        confine(primary, "shop")
        identities = [t.ACLServiceIdentity("web")]
        token = t.ACLToken(name="deploy", service_identities=identities)
        token = await primary.rpc(methods.ACL_TOKEN_SET, acl_token=token, create=True)
        shop = Shop(primary, "shop", [RowKind.TOKENS])
        for readable, name in (
            (~Capability.TOKEN_NAMES, ""),
            (THIS_BUILD.capabilities, "deploy"),
            (~Capability.TOKEN_NAMES, ""),
        ):
            rows = (await shop.receive(readable))[RowKind.TOKENS]
            copy = decode_acl(RowKind.TOKENS, rows.get(RowKind.TOKENS.prefix + token.accessor_id))
            assert (copy.name or "", copy.service_identities) == (name, identities)
            assert token.secret_id.encode() not in b"".join(
                bytes_of(row.raw_value) for row in rows.values()
            )


async def test_a_branch_of_the_oldest_release_gets_the_ordinary_intentions_of_its_groups() -> None:
    async with federated() as pair:
        primary = pair.primary
        confine(primary, "shop1", "shop2")
        shops = [Shop(primary, name, [RowKind.INTENTIONS]) for name in ("shop1", "shop2")]
        await primary.write("datacenter-group", "eu", Datacenters=["shop1"])
        tech = {"Name": "tech", "Action": "allow", "DestinationGroup": "eu"}
        await primary.write(c.SERVICE_INTENTIONS, "ssh", Sources=[tech])

        async def sources(shop: Shop) -> list[tuple[str, str, str]]:
            rows = (await shop.receive(BASELINE.capabilities))[RowKind.INTENTIONS]
            row = rows.get(row_key(RowKind.INTENTIONS, "ssh", ""))
            copy = row and decode(bytes_of(row.raw_value), c.ServiceIntentionsConfigEntry)
            return [(each.name, each.action, each.type) for each in copy.sources] if copy else []

        allowed = [("tech", "allow", "consul")]
        assert [await sources(shop) for shop in shops] == [allowed, []]
        await primary.write("datacenter-group", "eu", Datacenters=["shop2"])
        assert [await sources(shop) for shop in shops] == [[], allowed]
        await primary.write("datacenter-group", "eu", AllBranches=True)
        assert [await sources(shop) for shop in shops] == [allowed, allowed]


async def test_a_full_member_that_lacks_a_capability_gets_changes_and_reports_its_position() -> (
    None
):
    async with federated() as pair:
        run_older_server(pair.secondary, OLDER)
        await asyncio.sleep(3)
        await pair.primary.write("service-defaults", "web")
        await pair.converged()
        publisher = pair.primary.publisher
        mark = await publisher.mark(RowKind.ENTRIES)
        assert await publisher.progress("dc2", mark) is SiteProgress.ARRIVED


async def test_a_full_member_that_would_ignore_a_restriction_gets_only_acls_until_its_upgrade() -> (
    None
):
    async with federated() as pair:
        primary = pair.primary
        member = pair.secondary
        run_older_server(member, OLDER)
        await asyncio.sleep(3)
        await primary.write("datacenter-group", "eu", Datacenters=["dc1"])
        secret, _ = await primary.new_token("")
        await asyncio.sleep(3)
        assert member.store.acl.token_by_secret(secret).value
        assert not member.store.config_entries.find("datacenter-group", "eu")
        finding = diagnose_replication(member.problems()["config-entries"])
        assert finding.severity is Severity.CRITICAL
        assert "datacenter-group/eu" in finding.reason
        assert "upgrade the servers of dc2" in finding.reason

        run_older_server(member, THIS_BUILD.capabilities)
        await pair.converged()


async def test_a_transaction_that_needs_the_latest_capability_arrives(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """There are more capabilities than an integer on the wire has bits."""
    monkeypatch.setattr(c.ServiceConfigEntry, "NEEDS", LATEST)
    async with federated() as pair:
        parts = []
        apply = pair.secondary.apply

        async def record(type_: MessageType, request: Any, **options: Any) -> Any:
            parts.extend([decode(encode(request), BatchPart)] if type_ is MessageType.BATCH else [])
            return await apply(type_, request, **options)

        monkeypatch.setattr(pair.secondary, "apply", record)
        pair.cut()
        for name in ("web", "db"):
            await pair.primary.write("service-defaults", name)
        pair.is_cut = False
        await pair.converged(60)
        assert [guarded_needs(command_requirements(part)) for part in parts] == [LATEST]


async def test_a_primary_without_acls_or_a_mesh_serves_a_branch_but_no_real_secret() -> None:
    async with federated() as pair:
        primary = pair.primary
        confine(primary, "shop")
        await primary.deny("till", "web")
        await primary.new_token("")
        shops = [Shop(primary, "shop", [kind]) for kind in (RowKind.INTENTIONS, RowKind.TOKENS)]
        before = [(await shop.receive(), shop.tag)[1] for shop in shops]
        primary.config = changed(primary.config, acl=AclSettings(), connect_enabled=False)
        assert [(await shop.receive(), shop.tag)[1] for shop in shops] == before

        request = ChangesRequest(known=[KnownRows(RowKind.TOKENS.prefix)])
        with pytest.raises(AclDisabledError):
            await request_changes(
                primary, [RowKind.TOKENS], Call(authorizer_for(RULES), None), request
            )
