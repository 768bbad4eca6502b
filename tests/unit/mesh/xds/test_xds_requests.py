"""Our own type for requests reads the messages of Envoy's type."""

import pytest
from envoy.service.discovery.v3 import discovery_pb2

from proconsul.mesh.xds.requests import EnvoyTraits, ProxyId, decode_request
from proconsul.mesh.xds.subscriptions import NAMES_MAX, DeltaRequest
from proconsul.util.errors import WireError

RUNNING = EnvoyTraits(is_running=True)


def message() -> discovery_pb2.DeltaDiscoveryRequest:
    found = discovery_pb2.DeltaDiscoveryRequest(
        type_url="t",
        resource_names_subscribe=["a", "b" * 300],
        resource_names_unsubscribe=["c"],
        initial_resource_versions={"v": "1", "w": "2"},
        response_nonce="n",
    )
    found.node.id = "gw"
    found.node.metadata.update({"ignored": 1})
    found.error_detail.message = "no"
    found.resource_locators_subscribe.add(name="d")
    found.resource_locators_unsubscribe.add(name="e")
    return found


def test_all_fields_that_we_use_are_decoded() -> None:
    assert decode_request(message().SerializeToString()) == (
        ProxyId("gw", "", RUNNING),
        DeltaRequest("t", ("a", "b" * 300, "d"), ("c", "e"), {"v": "1", "w": "2"}, "n", "no"),
    )


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (message().SerializeToString()[:-1], "malformed"),
        (b"\x0a", "malformed"),
        (b"\x0f", "malformed"),
        (b"\x0a" + b"\xff" * 10, "malformed"),
        (b"\x0a\xff\xff\xff\x7f", "malformed"),
        (b"\x1a\x01\xff", "malformed"),
        (b"\x2a\x00" * (NAMES_MAX + 1), f"more than {NAMES_MAX} names"),
        (b"\x1a\x01a" * (NAMES_MAX + 1), f"more than {NAMES_MAX} names"),
    ],
    ids=lambda value: repr(value[:12]),
)
def test_invalid_requests_are_refused(data: bytes, text: str) -> None:
    with pytest.raises(WireError, match=text):
        decode_request(data)


def test_the_name_of_a_node_is_read_and_bounded() -> None:
    request = message()
    request.node.metadata["node_name"] = "k1"
    assert decode_request(request.SerializeToString())[0] == ProxyId("gw", "k1", RUNNING)
    request.node.metadata["node_name"] = "k" * 5000
    with pytest.raises(WireError, match="node name"):
        decode_request(request.SerializeToString())
