"""A denial reaches a sidecar whose token is refused. The time is virtual."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from unittest.mock import Mock

import pytest

from proconsul.domain.acl.authorizer import EVERYTHING, NOBODY, DownPolicy
from proconsul.domain.acl.requests import ACLTokenBatchDeleteRequest
from proconsul.domain.acl.rules import NO_RULES
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import AclNotFoundError, NoServersError, PermissionDeniedError
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.discovery_chain.types import DiscoveryChainResponse
from proconsul.domain.mesh.intentions.types import IndexedIntentionMatches, Intention, completed
from proconsul.mesh.envoy.errors import ProxyDeniedError, TokenRefusedError, UnknownProxyError
from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER, SECRET, ResourceSet
from proconsul.mesh.proxycfg.queries import OWN_READER
from proconsul.rpc import methods
from proconsul.runtime.scope import TaskScope
from tests.support.mesh_in_memory import MeshInMemory, sidecar
from tests.support.proxy_support import Agent, chain_of, running_agent, sidecar_row
from tests.unit.mesh.proxycfg.test_cost_of_changes import add_pods
from tests.unit.mesh.proxycfg.test_proxies import SIDECAR, settle

pytestmark = pytest.mark.virtual_time

PUBLIC = "public_listener:0.0.0.0:21000"


@pytest.fixture
async def agent() -> AsyncIterator[Agent]:
    async with running_agent() as agent:
        agent.servers.set(methods.DISCOVERY_CHAIN_GET, DiscoveryChainResponse(chain=chain_of("db")))
        rows = [sidecar_row("db", "10.0.0.5")]
        agent.servers.set("db.dc1", c.IndexedCheckServiceNodes(nodes=rows))
        yield agent


def deny(agent: Agent, source: str) -> None:
    denial = completed(Intention(source_name=source, destination_name="web", action="deny"))
    wildcard = completed(Intention(source_name="*", destination_name="web", action="allow"))
    agent.servers.set(
        methods.INTENTION_MATCH, IndexedIntentionMatches(matches=[[denial, wildcard]])
    )


def assert_has_only_the_denial(resources: ResourceSet, source: bytes) -> None:
    assert resources.is_partial
    assert list(resources.of_type(LISTENER)) == [PUBLIC]
    assert source in resources.of_type(LISTENER)[PUBLIC].body
    assert list(resources.of_type(CLUSTER)) == ["local_app"]
    assert not resources.of_type(ENDPOINT)
    assert sorted(resources.of_type(SECRET)) == ["callers", "roots"]


@pytest.mark.parametrize(
    ("deleted", "authorizer"),
    [
        ({"own", "Envoy's"}, lambda: EVERYTHING),  # The agent has cached the token.
        ({"own", "Envoy's"}, Mock(side_effect=AclNotFoundError)),
        ({"Envoy's"}, Mock(side_effect=AclNotFoundError)),
        (set(), lambda: NOBODY),
    ],
)
async def test_it_gets_denials_but_no_certificate_or_endpoint_until_its_token_is_back(
    agent: Agent, deleted: set[str], authorizer: Mock
) -> None:
    seen = agent.serve(SIDECAR, "own")
    await settle()
    complete = seen[-1]
    agent.servers.deleted_tokens |= deleted
    agent.authorizer = authorizer
    for source in ("vendor", "intern"):
        deny(agent, source)
        await asyncio.sleep(0.5)
        assert_has_only_the_denial(seen[-1], source.encode())
        await asyncio.sleep(400)
    assert all(resources.is_partial for resources in seen[1:])

    agent.servers.deleted_tokens.clear()
    agent.authorizer = lambda: EVERYTHING
    await asyncio.sleep(60)
    assert not seen[-1].is_partial
    assert seen[-1].of_type(SECRET) == complete.of_type(SECRET)
    assert seen[-1].of_type(ENDPOINT) == complete.of_type(ENDPOINT)


async def test_after_a_restart_of_the_agent_only_the_secret_of_the_registration_gets_them(
    agent: Agent,
) -> None:
    agent.state.add_service(SIDECAR, "own")
    agent.servers.deleted_tokens.add("own")
    agent.authorizer = Mock(side_effect=AclNotFoundError)
    deny(agent, "vendor")
    with pytest.raises(UnknownProxyError):  # The stream may go on to its first request.
        await anext(agent.source.watch("", "own"))
    async with aclosing(agent.source.watch("p", "own", is_running=True)) as updates:
        assert_has_only_the_denial(await anext(updates), b"vendor")
    for proxy, token, is_running in (
        ("", "guessed", False),
        ("p", "guessed", True),
        ("p", "", True),
        ("p", "own", False),
        ("another", "own", True),
    ):
        with pytest.raises(TokenRefusedError):
            await anext(agent.source.watch(proxy, token, is_running=is_running))


@pytest.mark.parametrize("lacks_permission", [False, True])
async def test_the_stream_ends_with_a_refusal_if_the_agent_cannot_read_intentions_either(
    agent: Agent, lacks_permission: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.mesh.proxycfg.tokens.OWN_GRACE_S", 0.0)
    agent.state.add_service(SIDECAR, "own")
    updates = agent.source.watch("p", "own")
    await anext(updates)
    if lacks_permission:
        agent.servers.set(methods.INTENTION_MATCH, PermissionDeniedError())
    else:
        agent.servers.deleted_tokens |= {"own", OWN_READER}
        deny(agent, "vendor")
    with pytest.raises(TokenRefusedError, match="admits nobody"):
        await anext(updates)


@pytest.mark.parametrize("is_deleted", [True, False])
async def test_a_server_sends_denials_to_a_pod_whose_token_is_deleted_or_demoted(
    is_deleted: bool,
) -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        served = mesh.serve(scope, *add_pods(mesh, sidecar("web", "db")))
        mesh.allow("web", "vendor", "intern")
        await settle()
        if is_deleted:
            accessors = [mesh.http.tokens.accessor("web")]
            mesh.apply(MessageType.ACL_TOKEN_DELETE, ACLTokenBatchDeleteRequest(accessors))
        else:
            mesh.set_policy("reader", 'service_prefix "" { policy = "read" }')
            mesh.set_token("web", "reader")
        await asyncio.sleep(2)
        assert served["web"].is_partial
        await asyncio.sleep(400)
        mesh.allow("web", "intern")
        await asyncio.sleep(1)
        (listener,) = served["web"].of_type(LISTENER).values()
        assert b"intern" in listener.body
        assert b"vendor" not in listener.body
        assert "leaf:web" not in served["web"].of_type(SECRET)
        mesh.set_token("web")
        await asyncio.sleep(60)
        assert "leaf:web" in served["web"].of_type(SECRET)


async def test_a_valid_token_gets_no_forbidden_intentions_by_claiming_that_it_runs(
    agent: Agent,
) -> None:
    agent.state.add_service(SIDECAR, "own")
    agent.servers.set(methods.INTENTION_MATCH, PermissionDeniedError())
    with pytest.raises(TokenRefusedError, match="admits nobody"):
        await anext(agent.source.watch("p", "own", is_running=True))
    assert all(request.token != OWN_READER for _, request in agent.servers.calls)


async def test_an_outage_is_no_refusal(agent: Agent) -> None:
    seen = agent.serve(SIDECAR, "own")
    await settle()
    agent.servers.set(methods.INTENTION_MATCH, NoServersError())
    await asyncio.sleep(200)
    assert len(seen) == 1
    agent.authorizer = lambda: DownPolicy(NO_RULES, default_allow=False)
    with pytest.raises(ProxyDeniedError) as denial:
        await anext(agent.source.watch("p", "own", is_running=True))
    assert not isinstance(denial.value, TokenRefusedError)
