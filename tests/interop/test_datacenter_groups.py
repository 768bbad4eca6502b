"""What a client agent of Consul 1.8.7 gets from a server of ours for the name of a group (ADR 99)."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import dns.message
import dns.query
import pytest

from tests.interop.acl_support import call_json
from tests.interop.agent_support import OURS, THEIRS, Agents, ready, until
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
