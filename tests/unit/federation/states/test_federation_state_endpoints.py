"""`FederationState.*` on a state in memory."""

import pytest

from proconsul.domain import options as o
from proconsul.domain.base import NIL, ZERO_TIME, raw_time
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation import states as f
from proconsul.rpc import methods
from tests.support.endpoint_support import ServerInMemory, only_ok


def test_federation_states_and_roots() -> None:
    server = ServerInMemory()
    gateway = c.CheckServiceNode(
        c.Node(node="ok-node"), c.NodeService(service="ok-gw", kind=c.MESH_GATEWAY), []
    )
    hidden = c.CheckServiceNode(c.Node(node="other"), c.NodeService(service="gw"), [])
    for name, rows, time in (("dc1", [gateway, hidden], NIL), ("dc2", [hidden], ZERO_TIME)):
        state = f.FederationState(datacenter=name, mesh_gateways=rows, raw_updated_at=time)
        request = f.FederationStateRequest(op=f.FEDERATION_UPSERT, state=state)
        with pytest.raises(PermissionDeniedError):
            server.handle(methods.FEDERATION_STATE_APPLY, request, only_ok())
        assert server.handle(methods.FEDERATION_STATE_APPLY, request) is True
    got = server.handle(
        methods.FEDERATION_STATE_GET, f.FederationStateQuery(datacenter="dc1")
    ).state
    assert got.raw_updated_at == raw_time(1_600_000_000_000_000_000)
    listed = server.handle(methods.FEDERATION_STATE_LIST, o.DCSpecificRequest()).states
    assert [s.datacenter for s in listed] == ["dc1", "dc2"]
    gateways = server.handle(
        methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, o.DCSpecificRequest(), only_ok()
    )
    assert {d: [r.node.node for r in rows] for d, rows in gateways.datacenter_nodes.items()} == {
        "dc1": ["ok-node"]
    }
    server.handle(
        methods.FEDERATION_STATE_APPLY,
        f.FederationStateRequest(op=f.FEDERATION_DELETE, state=f.FederationState(datacenter="dc2")),
    )
    assert len(server.handle(methods.FEDERATION_STATE_LIST, o.DCSpecificRequest()).states) == 1
