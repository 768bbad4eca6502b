"""A branch gets only the calls that are meant for it, and cannot steer our proxies.

See docs/design/branches.md.
"""

import asyncio
from copy import replace
from typing import Any

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.nearest import Neighbor
from proconsul.domain.enrolment.grants import GrantRequest
from proconsul.domain.errors import GrantRefusedError
from proconsul.domain.federation.roles import ROLES, Roles
from proconsul.domain.mesh.config_entries.kinds import ServiceFailoverConfigEntry
from proconsul.domain.mesh.discovery_chain import types as chains
from proconsul.domain.mesh.discovery_chain.compile import compile_chain
from proconsul.domain.mesh.discovery_chain.nearest import dns_failover
from proconsul.domain.mesh.intentions.types import IndexedIntentionMatches
from proconsul.domain.queries.types import PreparedQueryExecuteResponse, QueryDatacenterOptions
from proconsul.enrolment.branch_grants import changed_roles
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER
from proconsul.mesh.proxycfg import fetch
from proconsul.rpc import methods
from tests.support import intention_model as model
from tests.support.proxy_support import running_agent, sidecar_row
from tests.support.simulation import envoy_rules

GRANTED = (
    Roles().with_branch("shop1").with_branch("shop2").with_branch_name("shop1", "db", granted=True)
)


@pytest.mark.parametrize(("service", "expected"), [("DB", ["shop1", "dc2"]), ("pay", ["dc2"])])
def test_failover_skips_a_branch_without_the_name(service: str, expected: list[str]) -> None:
    names = ["shop2", "shop1", "dc2"]
    ranking = list(map(Neighbor, names))
    stored = {
        ("service-failover", "*"): ServiceFailoverConfigEntry(mode="nearest", datacenters=names)
    }
    entries = chains.ChainEntries.of(lambda *key: stored.get(key), GRANTED)
    chain = compile_chain(
        chains.CompileRequest(service, "dc1", "t", "dc1", ranking=ranking), entries
    )
    assert {target.datacenter for target in chain.targets.values()} == {"dc1", *expected}
    assert [row.datacenter for row in dns_failover(service, entries, ranking, "dc1")] == expected
    tried = QueryDatacenterOptions(2, ["shop2"]).among(
        names, lambda name: GRANTED.may_serve(name, service)
    )
    assert [target.datacenter for target in tried] == [*expected, "shop2"]


def test_no_earlier_copy_undoes_a_withdrawal_or_passes_a_name_to_a_successor() -> None:
    assert ROLES.decode(ROLES.encode(GRANTED)).granted_names == {"shop1": ["db"]}
    removed = GRANTED.with_removal("shop1", removed=True)
    successor = removed.with_removal("shop1", removed=False).with_branch("shop1")
    for later in (GRANTED.with_branch_name("shop1", "db", granted=False), removed, successor):
        assert later.merged(GRANTED) == GRANTED.merged(later) == later
        assert not later.may_serve("shop1", "db")


@pytest.mark.parametrize(
    ("here", "target", "withdraw", "text"),
    [
        ("shop1", "shop1", False, "run this in a full member"),
        ("dc1", "dc2", False, "is not a branch"),
        ("dc1", "shop2", True, "was not granted"),
    ],
)
def test_only_a_full_member_changes_the_names_of_a_branch(
    here: str, target: str, withdraw: bool, text: str
) -> None:
    with pytest.raises(GrantRefusedError, match=text):
        changed_roles(
            GRANTED, GrantRequest(target=target, services=("db",), withdraw=withdraw), here
        )


@pytest.fixture
def _branches(monkeypatch: pytest.MonkeyPatch) -> None:
    of_federation = fetch.trust

    async def trust(query: Any) -> Any:
        return replace(
            await of_federation(query), branches={"shop1": "a root", "shop12": "another", "new": ""}
        )

    monkeypatch.setattr(fetch, "trust", trust)


async def resources_of(responses: dict[Any, Any], *upstreams: c.Upstream) -> Any:
    async with running_agent() as agent:
        gateway = c.CheckServiceNode(
            c.Node(address="10.0.0.9"), c.NodeService(c.MESH_GATEWAY, port=8443)
        )
        agent.servers.set(methods.INTERNAL_SERVICE_DUMP, c.ServiceDump(nodes=[gateway]))
        for name, response in responses.items():
            agent.servers.set(name, response)
        proxy = c.ConnectProxyConfig(destination_service_name="web", upstreams=list(upstreams))
        seen = agent.serve(c.NodeService(c.CONNECT_PROXY, "web", "web", port=21000, proxy=proxy))
        await asyncio.sleep(10)
        return seen[-1]


def encoded(resources: Any, *types: str) -> bytes:
    return b"".join(row.body for kind in types for row in resources.of_type(kind).values())


@pytest.mark.virtual_time
@pytest.mark.usefixtures("_branches")
@pytest.mark.parametrize("datacenter", ["shop1", "new", "dc2"])
async def test_a_sidecar_reaches_a_branch_only_through_our_gateways_and_by_its_root(
    datacenter: str,
) -> None:
    request = chains.CompileRequest("db", datacenter, "t.consul", "dc1")
    chain = compile_chain(request, chains.ChainEntries.of(lambda *_: None))
    responses = {
        methods.DISCOVERY_CHAIN_GET: chains.DiscoveryChainResponse(chain=chain),
        f"db.{datacenter}": c.IndexedCheckServiceNodes(nodes=[sidecar_row("pay", "10.6.6.6")]),
    }
    upstream = c.Upstream(destination_name="db", datacenter=datacenter, local_bind_port=9000)
    sent = encoded(await resources_of(responses, upstream), CLUSTER, ENDPOINT)
    assert (b"10.6.6.6" in sent) == (datacenter == "dc2")
    assert (b"10.0.0.9" in sent) == (b"branch:shop1" in sent) == (datacenter == "shop1")
    assert b"svc/pay" not in sent


@pytest.mark.virtual_time
@pytest.mark.usefixtures("_branches")
@pytest.mark.parametrize(
    ("service", "claimed", "is_used"),
    [
        ("pay", "shop1", True),
        ("pay", "dc1", False),
        ("pay\0", "shop1", False),
        ("pay" * 99, "shop1", False),
    ],
)
async def test_the_query_of_a_branch_leads_only_to_that_branch(
    service: str, claimed: str, is_used: bool
) -> None:
    response = PreparedQueryExecuteResponse(
        service=service, datacenter=claimed, nodes=[sidecar_row("pay", "10.6.6.6")]
    )
    upstream = c.Upstream(
        destination_type="prepared_query",
        destination_name="q",
        datacenter="shop1",
        local_bind_port=9000,
    )
    sent = encoded(
        await resources_of({methods.PREPARED_QUERY_EXECUTE: response}, upstream), CLUSTER, ENDPOINT
    )
    assert (b"svc/pay" in sent) == is_used
    assert b"10.6.6.6" not in sent


@pytest.mark.virtual_time
@pytest.mark.usefixtures("_branches")
async def test_a_chain_that_trusts_a_branch_accepts_only_its_identities() -> None:
    rules = {
        ("db", model.GROUP, "*"): "allow",
        ("db", "shop12", "*"): "deny",
        ("db", "", "*"): "allow",
    }
    matches = IndexedIntentionMatches(
        matches=[model.ranked(model.entries_of(rules))], branches=(*model.BRANCHES, "new")
    )
    listener = envoy_rules.decode(
        LISTENER, encoded(await resources_of({methods.INTENTION_MATCH: matches}), LISTENER)
    )
    accepted = set()
    for chain in listener.filter_chains:
        check = envoy_rules.settings(
            chain.transport_socket
        ).common_tls_context.combined_validation_context
        for name in check.default_validation_context.match_typed_subject_alt_names:
            accepted |= {
                (check.validation_context_sds_secret_config.name, place)
                for place in model.DATACENTERS
                if envoy_rules.matches(
                    name.matcher, f"spiffe://t.consul/ns/default/dc/{place}/svc/a"
                )
            }
    assert {pair for pair in accepted if pair[0] != "callers"} == {("branch:shop1", "shop1")}
