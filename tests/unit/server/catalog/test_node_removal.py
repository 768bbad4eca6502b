"""A node with many instances is deregistered in portions."""

from __future__ import annotations

import pytest
from endpoint_support import ServerInMemory, registration

from proconsul.domain import catalog as c
from proconsul.domain.errors import OutcomeUnknownError
from proconsul.domain.messages import MessageType, encode_command
from proconsul.domain.txn import TxnCheckOp, TxnOp, TxnRequest, TxnServiceOp
from proconsul.util.steps import finished

NODE = c.DeregisterRequest(node="ok-node")


def with_instances(count: int) -> ServerInMemory:
    """The node has a check, and so has each instance."""
    server = ServerInMemory()
    for number in range(count):
        name = f"Web-{number}"
        checks = [
            c.HealthCheck(node=NODE.node, check_id="disk"),
            c.HealthCheck(node=NODE.node, check_id=name, service_id=name),
        ]
        request = registration(service=c.NodeService(id=name, service="web"), checks=checks)
        server.fsm.apply(1, encode_command(MessageType.REGISTER, request))
    return server


@pytest.mark.parametrize("counts", [[500, 0], [600, 536, 500, 0]], ids=str)
def test_a_large_node_goes_in_portions_and_no_instance_loses_a_check(counts: list[int]) -> None:
    server, seen = with_instances(counts[0]), list[int]()

    def look() -> None:
        _, rows, watch = finished(server.store.catalog.check_service_nodes("web"))
        assert all(len(row.checks or ()) == 2 for row in rows)
        seen.append(len(rows))
        watch.add(look)

    look()
    server.call("Catalog.Deregister", NODE)
    assert seen == counts
    assert not server.store.tables.nodes
    assert not server.store.tables.checks


def test_an_interrupted_removal_says_so_and_can_be_repeated() -> None:
    server = with_instances(600)
    server.store.catalog.version().watch.add(lambda: setattr(server, "refuses", 1))
    with pytest.raises(OutcomeUnknownError, match="deregister it again"):
        server.call("Catalog.Deregister", NODE)
    server.call("Catalog.Deregister", NODE)
    assert not server.store.tables.nodes


def test_a_check_that_is_written_between_two_removals_goes_with_its_instance() -> None:
    server = with_instances(2)
    first, second = (
        TxnOp(service=TxnServiceOp("delete", NODE.node, c.NodeService(id=name)))
        for name in ("Web-0", "Web-1")
    )
    late = TxnCheckOp("set", c.HealthCheck(node=NODE.node, check_id="late", service_id="Web-1"))
    request = TxnRequest(ops=[first, TxnOp(check=late), second])
    server.fsm.apply(2, encode_command(MessageType.TXN, request))
    assert list(server.store.tables.checks[NODE.node]) == ["disk"]
