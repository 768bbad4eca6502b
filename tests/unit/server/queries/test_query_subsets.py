"""Which announced queries a leader offers to which gateways."""

from unittest import mock

from proconsul.domain.acl.authorizer import EVERYTHING, NOBODY, Authorizer
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import UnknownMethodError
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.queries import types as q
from proconsul.rpc import methods
from proconsul.rpc.table import Call
from proconsul.server.queries.subsets import BRANCH_SUBSETS_MAX, SubsetAnnouncer, SubsetRegistry
from tests.support.endpoint_support import only_ok
from tests.support.single_server import call, leading_server

GATEWAY = q.GatewaySubsetsRequest(node="g", gateway="gateway", gateway_id="gateway")


async def announce(
    registry: SubsetRegistry, service: str, tag: str = "a", branch: str = ""
) -> q.AnnouncedSubset:
    request = q.SubsetAnnouncement(conditions=q.ServiceQuery(service, tags=[tag]))
    return await registry.announce(request, Call(NOBODY, None, branch))


async def offered(registry: SubsetRegistry, authorizer: Authorizer = EVERYTHING) -> list[str]:
    response = await registry.read(GATEWAY, Call(authorizer, None))
    return sorted(conditions.service for conditions in response.subsets or ())


async def test_a_subset_is_shown_to_readers_of_its_service_and_served_once_gateways_read() -> None:
    async with leading_server() as server:
        service = c.NodeService(c.MESH_GATEWAY, "gateway", "gateway", port=8443)
        await call(server, "Catalog.Register", node="g", address="10.0.0.1", service=service)
        registry = SubsetRegistry(server.context)
        assert await announce(registry, "ok-db") == q.AnnouncedSubset(is_accepted=True)
        assert await announce(registry, "ok-db", "x" * 5000) == q.AnnouncedSubset()
        assert await offered(registry, only_ok()) == ["ok-db"]
        assert not (await announce(registry, "db")).is_served
        assert await offered(registry, only_ok()) == ["ok-db"]
        assert await offered(registry) == ["db", "ok-db"]
        assert (await announce(registry, "db")).is_served


async def test_a_branch_has_its_own_limit_and_needs_an_intention() -> None:
    sources = [{"Name": "till", "Datacenter": "shop", "Action": "allow"}]
    allowed = from_map({"Kind": "service-intentions", "Name": "db", "Sources": sources})
    async with leading_server() as server:
        await call(server, "ConfigEntry.Apply", entry=allowed)
        registry = SubsetRegistry(server.context)
        assert not (await announce(registry, "db", branch="other")).is_accepted
        for number in range(BRANCH_SUBSETS_MAX):
            assert (await announce(registry, "db", str(number), "shop")).is_accepted
        assert not (await announce(registry, "db", "more", "shop")).is_accepted
        assert (await announce(registry, "db", "0", "shop")).is_accepted
        assert (await announce(registry, "db", "more")).is_accepted


async def test_servers_that_know_no_subsets_are_asked_once_and_accept_none() -> None:
    async with leading_server() as server:
        announcer = SubsetAnnouncer(server.context)
        error = UnknownMethodError("method PreparedQuery.AnnounceSubset")
        with mock.patch.object(server.context, "call", mock.AsyncMock(side_effect=error)) as sent:
            for _ in range(2):
                response = await announcer.announce("dc2", q.ServiceQuery("db", tags=["a"]))
                assert not response.is_accepted
        assert [row.args[0] for row in sent.call_args_list].count(
            methods.PREPARED_QUERY_ANNOUNCE
        ) == 1
