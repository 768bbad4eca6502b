"""Nodes and instances are removed together with their checks."""

from proconsul.domain.catalog import types as c
from proconsul.domain.kv.txn import TxnCheckOp, TxnOp, TxnRequest, TxnServiceOp
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.rpc import methods
from tests.support.endpoint_support import ServerInMemory, registration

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


def test_no_reader_sees_a_part_of_a_large_node() -> None:
    server = with_instances(2000)
    seen: list[int] = []
    server.store.catalog.version().watch.add(lambda: seen.append(len(server.store.tables.checks)))
    server.handle(methods.CATALOG_DEREGISTER, NODE)
    assert seen == [0]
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
