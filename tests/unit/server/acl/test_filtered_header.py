"""`X-Consul-Results-Filtered-By-ACLs` in caches and views (Consul #11569)."""

import asyncio
from typing import Any

import pytest

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import MessageType
from tests.support.views_in_memory import ID, Client, running_client

pytestmark = pytest.mark.virtual_time


client = pytest.fixture(running_client, name="client")


async def is_filtered(http: Any, path: str, token: str = "app") -> bool:
    """Reads twice, so that the response cache has its chance."""
    for _ in range(2):
        response = http.lookup(path, token) or await http.send_request(path, token)
    return b"X-Consul-Results-Filtered-By-Acls: true" in response.head


async def test_a_view_reports_hidden_instances_for_as_long_as_they_exist(client: Client) -> None:
    client.allow(nodes="n")

    async def reports() -> set[bool]:
        await asyncio.sleep(1)
        queries = ("stale", "cached", "stale&filter=Node.Node==n1")
        return {
            await is_filtered(client.http, f"/v1/health/service/web?{query}") for query in queries
        }

    assert await reports() == {False}
    for port in (1, 2):
        service = c.NodeService(id="web", service="web", port=port)
        client.server.apply(
            MessageType.REGISTER, c.RegisterRequest(node="x", address="::1", service=service)
        )
        assert await reports() == {True}
    client.change_server()
    await asyncio.sleep(30)
    assert await reports() == {True}
    client.server.apply(MessageType.DEREGISTER, c.DeregisterRequest(node="x"))
    assert await reports() == {False}
    assert not client.fetched


async def test_hidden_keys_count_by_whole_names_and_reach_cached_responses(client: Client) -> None:
    server = client.server
    policy = t.ACLPolicy(id=ID, name="app", rules='key_prefix "app/own/" { policy = "read" }')
    server.apply(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy]))
    server.put("app/own/a", b"")
    prefixes = ("", "ap", "app", "app/", "app/own", "app/s", "app/secret")
    for expected in ([], ["", "app", "app/", "app/secret"]):
        for query in ("recurse", "keys&separator=/"):
            assert [
                name for name in prefixes if await is_filtered(server, f"/v1/kv/{name}?{query}")
            ] == expected
        server.put("app/secret", b"")


async def test_the_anonymous_token_shares_no_result_with_a_token_of_equal_rules(
    client: Client,
) -> None:
    client.allow(nodes="other")
    anonymous = t.ACLToken(
        accessor_id=ID.replace("1", "2"), secret_id="anonymous", policies=[t.ACLLink(ID)]
    )
    client.server.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([anonymous]))
    for http in (client.server, client.http):
        for token in ("app", "", "anonymous"):
            assert await is_filtered(http, "/v1/health/service/web?stale", token) is (
                token == "app"
            )
