"""Pods with local tokens share their queries for other datacenters, with the token that those would see."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.domain.acl.authorizer import EVERYTHING
from proconsul.domain.catalog.types import IndexedCheckServiceNodes
from proconsul.domain.mesh.config_entries.kinds import ServiceResolverSubset
from proconsul.mesh.dataplane.common_reads import common_reads
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import ProxyQueries
from proconsul.runtime.scope import TaskScope
from proconsul.util.steps import Steps, run_to_completion
from tests.support.proxy_support import Servers

EMPTY = fetch.Instances("db", "dc2")


def instances_in_dc2(inputs: ProxyInputs) -> Steps[fetch.Instances | None]:
    yield
    return inputs.get(fetch.instances, "db", "dc2", ServiceResolverSubset(), True)


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("are_local", "lent", "sent", "result"),
    [(True, "lent", ["lent"], EMPTY), (True, "", [""], None), (False, "lent", ["a", "b"], EMPTY)],
)
async def test_an_empty_result_counts_unless_the_anonymous_token_read_it(
    are_local: bool, lent: str, sent: list[str], result: fetch.Instances | None
) -> None:
    servers: Any = Servers()
    servers.set("db.dc2", IndexedCheckServiceNodes())
    routes: Any = SimpleNamespace(
        resolve_token=lambda _: EVERYTHING,
        is_local_token=lambda _: are_local,
        discovery_token=lambda _: lent,
    )
    async with TaskScope("proxies") as scope:
        queries = ProxyQueries("dc1", servers, servers, scope, common_reads("dc1", routes, servers))
        pods = {token: ProxyInputs(queries) for token in ("a", "b")}
        for expected in (None, result):
            for token, inputs in pods.items():
                assert (
                    run_to_completion(inputs.compute(token, instances_in_dc2(inputs))) == expected
                )
            await asyncio.sleep(5)
    requests = [request for name, request in servers.calls if name == "db.dc2"]
    assert sorted(request.token for request in requests if not request.min_query_index) == sent
