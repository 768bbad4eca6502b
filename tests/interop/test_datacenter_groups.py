"""What the client agents of Consul get from a server of ours for the name of a group.

See docs/design/branches.md.
"""

from contextlib import closing
from pathlib import Path
from typing import Any

import dns.message
import dns.query
import pytest

from tests.interop.acl_support import call_json
from tests.interop.agent_support import OURS, THEIRS, Agents, current, ready, until
from tests.support import peers

pytestmark = [pytest.mark.peer, pytest.mark.nightly]


def test_a_client_of_consul_takes_a_group_for_one_remote_datacenter(tmp_path: Path) -> None:
    peers.consul()
    with closing(Agents(tmp_path)) as agents:
        server = ready(agents.server(OURS, "srv"))
        client = ready(agents.client(THEIRS, "client", server, ports={"dns": 8600}))
        entry = {"Kind": "datacenter-group", "Name": "eu", "Datacenters": ["*"]}
        call_json(server, "PUT", "/v1/config", entry)
        row = {"Node": "n1", "Address": "127.0.0.9", "Service": {"Service": "web", "Port": 80}}
        call_json(server, "PUT", "/v1/catalog/register", row)
        (found,) = until(lambda: client.get("/v1/health/service/web?dc=eu"))
        assert found["Node"]["Datacenter"] == "dc1"

        def look_up(name: str, kind: str) -> list[str]:
            query = dns.message.make_query(name, kind)
            response = dns.query.tcp(query, client.address, timeout=60, port=8600)
            return [str(record) for records in response.answer for record in records]

        assert look_up("web.service.eu.consul", "SRV") == ["1 1 80 n1.node.eu.consul."]
        assert look_up("n1.node.eu.consul", "A") == ["127.0.0.9"]


@pytest.mark.given("CONSUL")
def test_a_streaming_client_of_consul_keeps_equal_instances_of_two_members(tmp_path: Path) -> None:
    with closing(Agents(tmp_path)) as agents:
        primary = ready(agents.server(OURS, "s1", primary_datacenter="dc1"))
        joins: dict[str, Any] = {"primary_datacenter": "dc1", "retry_join_wan": [primary.address]}
        servers = primary, ready(agents.server(OURS, "s2", datacenter="dc2", **joins))
        client = ready(agents.client(current(), "client", primary))
        entry = {"Kind": "datacenter-group", "Name": "eu", "Datacenters": ["*"]}
        until(lambda: call_json(primary, "PUT", "/v1/config", entry))
        row = {"Node": "n1", "Address": "127.0.0.9", "Service": {"Service": "web", "Port": 80}}
        for server in servers:
            call_json(server, "PUT", "/v1/catalog/register", row)

        def datacenters(option: str) -> list[str]:
            rows = client.get(f"/v1/health/service/web?dc=eu&{option}")
            assert not any("Namespace" in row["Service"] for row in rows)
            return sorted(row["Node"]["Datacenter"] for row in rows)

        until(lambda: datacenters("stale") == ["dc1", "dc2"])
        assert datacenters("cached") == datacenters("index=5") == ["dc1", "dc2"]
        call_json(primary, "PUT", "/v1/catalog/deregister", {"Node": "n1"})
        until(lambda: datacenters("cached") == ["dc2"])
