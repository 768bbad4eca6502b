"""`Operator.*` and `Status.*` on a state in memory."""

from typing import Any

import pytest

from proconsul.domain import options as o
from proconsul.domain.acl.authorizer import NOBODY
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.operator import types as op
from proconsul.rpc import methods
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import Empty, Method
from proconsul.server.reads import RequestError
from proconsul.settings.raft import DEFAULT_AUTOPILOT
from proconsul.util.errors import ProconsulError
from tests.support.endpoint_support import ServerInMemory, only_ok, registration


def test_peers_are_removed_by_address_or_id() -> None:
    server = ServerInMemory()
    by_id = op.RaftRemovePeerRequest(id="i")
    assert server.handle(methods.OPERATOR_RAFT_REMOVE_PEER_BY_ID, by_id) == Empty()
    by_address = op.RaftRemovePeerRequest(address="127.0.0.1:8300")
    assert server.handle(methods.OPERATOR_RAFT_REMOVE_PEER_BY_ADDRESS, by_address) == Empty()
    assert server.raft.removed == ["i", "i"]
    absent = op.RaftRemovePeerRequest(address="1.2.3.4:1", id="x")
    for what, name in (("address", "Address"), ("id", "ID")):
        with pytest.raises(RequestError, match=f'{what} ".*" was not found in the Raft config'):
            server.handle(METHODS[f"Operator.RaftRemovePeerBy{name}"], absent)
    server.raft.refusals = 1
    with pytest.raises(ProconsulError, match="not now"):
        server.handle(methods.OPERATOR_RAFT_REMOVE_PEER_BY_ID, by_id)


def test_autopilot_is_configured() -> None:
    server = ServerInMemory()
    dc = o.DCSpecificRequest()
    with pytest.raises(RequestError, match="autopilot config not initialized yet"):
        server.handle(methods.OPERATOR_AUTOPILOT_GET_CONFIGURATION, dc)
    write = op.AutopilotSetConfigRequest(config=DEFAULT_AUTOPILOT)
    assert (
        server.handle(methods.OPERATOR_AUTOPILOT_SET_CONFIGURATION, write) is False
    )  # no CAS, no response
    assert server.handle(methods.OPERATOR_AUTOPILOT_GET_CONFIGURATION, dc).max_trailing_logs == 250
    stale = op.AutopilotSetConfigRequest(config=op.AutopilotConfig(modify_index=1), cas=True)
    assert server.handle(methods.OPERATOR_AUTOPILOT_SET_CONFIGURATION, stale) is False
    fresh = op.AutopilotSetConfigRequest(config=op.AutopilotConfig(modify_index=11), cas=True)
    assert server.handle(methods.OPERATOR_AUTOPILOT_SET_CONFIGURATION, fresh) is True


@pytest.mark.parametrize(
    ("method", "request_"),
    [
        (methods.OPERATOR_RAFT_GET_CONFIGURATION, o.DCSpecificRequest()),
        (methods.OPERATOR_RAFT_REMOVE_PEER_BY_ADDRESS, op.RaftRemovePeerRequest()),
        (methods.OPERATOR_RAFT_REMOVE_PEER_BY_ID, op.RaftRemovePeerRequest()),
        (methods.OPERATOR_AUTOPILOT_GET_CONFIGURATION, o.DCSpecificRequest()),
        (methods.OPERATOR_AUTOPILOT_SET_CONFIGURATION, op.AutopilotSetConfigRequest()),
        (methods.OPERATOR_SERVER_HEALTH, o.DCSpecificRequest()),
    ],
)
def test_operators_need_permissions(method: Method, request_: Any) -> None:
    with pytest.raises(PermissionDeniedError):
        ServerInMemory().handle(method, request_, only_ok())


def test_status_and_operator() -> None:
    server = ServerInMemory()
    dc = o.DCSpecificRequest()
    assert server.handle(methods.STATUS_PING, None) == Empty()
    assert server.handle(methods.STATUS_LEADER, dc) == "127.0.0.1:8300"
    assert server.handle(methods.STATUS_PEERS, dc) == ["127.0.0.1:8300"]
    assert server.handle(methods.STATUS_RAFT_STATS, None).last_index == 3
    assert server.handle(methods.OPERATOR_RAFT_GET_CONFIGURATION, dc).servers
    assert not server.handle(methods.OPERATOR_SERVER_HEALTH, dc).healthy
    assert server.handle(methods.CATALOG_LIST_DATACENTERS, o.DatacentersRequest()) == ["dc1"]


def test_usage_counts_what_the_catalog_holds() -> None:
    server = ServerInMemory()
    proxy = c.ConnectProxyConfig(destination_service_name="web")
    for node, service in (
        ("n1", c.NodeService(service="consul", port=8300)),
        ("n1", c.NodeService(service="web", port=80, connect=c.ServiceConnect(native=True))),
        ("n2", c.NodeService(service="web")),
        ("n2", c.NodeService(service="web-proxy", kind=c.CONNECT_PROXY, port=1, proxy=proxy)),
    ):
        server.handle(methods.CATALOG_REGISTER, registration(node=node, service=service))
    found = server.handle(methods.OPERATOR_USAGE, op.UsageRequest()).usage["dc1"]
    assert (found.nodes, found.services, found.service_instances) == (2, 3, 4)
    assert found.billable_service_instances == 2, "neither the server nor the proxy"
    kinds = {kind: many for kind, many in found.connect_service_instances.items() if many}
    assert kinds == {"connect-native": 1, "connect-proxy": 1}
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.OPERATOR_USAGE, op.UsageRequest(), NOBODY)


def test_a_leadership_transfer_needs_operator_write() -> None:
    server = ServerInMemory()
    request = op.TransferLeaderRequest(id="i")
    with pytest.raises(PermissionDeniedError):
        server.handle(methods.OPERATOR_TRANSFER_LEADER, request, NOBODY)
    assert server.handle(methods.OPERATOR_TRANSFER_LEADER, request).success
    assert server.raft.led_by == ["i"]
