"""Well-formed calls by RPC whose contents are dangerous, or whose responses are huge."""

from collections.abc import Callable

import msgpack

from bench.hold.cluster import RPC_PORT
from bench.hold.scenario import Scenario
from bench.hold.senders import RPC_RESPONSE, Send, Target, exchange
from bench.hold.state import READER, WRITER
from proconsul.wire.netrpc import encode_request
from tests.support.certs import diffie_hellman_pem


def _packed(value: object) -> bytes:
    packed: bytes = msgpack.packb(value, use_bin_type=False, unicode_errors="surrogateescape")
    return packed


def _send(target: Target, method: str, body: bytes, count: int = 1) -> str:
    packets = [b"\x00" + encode_request(method, 1, body)] * count
    return exchange({target.leader: packets}, RPC_PORT, RPC_RESPONSE, 1)


def _call(method: str, fields: Callable[[], dict[str, object]], who: str) -> Send:
    """Sends the same call on four connections. Its fields are made only when it is sent."""

    def send(target: Target) -> str:
        body = {"Datacenter": "dc1", "Token": target.token(who), **fields()}
        return _send(target, method, _packed(body), 4)

    return send


def _unreadable_settings() -> dict[str, object]:
    """No server could read this in the log: a text that is not UTF-8, and a map whose key is a list."""
    sidecar = {"a": "\udcff", "b": "x" * 3000, "c": {(1, 2): 2}}
    service = {"Service": "web", "Connect": {"SidecarService": sidecar}}
    return {"Node": "node-0", "SkipNodeUpdate": True, "Service": service}


def _shared_checks(target: Target) -> str:
    """The response repeats the node's checks for each instance."""
    node = {"Node": "large", "Address": "10.255.0.9"}
    for name in map(str, range(16)):
        service = {"ID": name, "Service": "large"}
        check = {"CheckID": name, "Name": "x" * 200_000}
        body = {**node, "Service": service, "Check": check}
        target.cluster.request("PUT", "/v1/catalog/register", body, host=target.leader)
    query = {"Datacenter": "dc1", "Token": target.token(READER), "ServiceName": "large"}
    return _send(target, "Health.ServiceNodes", _packed(query))


RPC_ENDPOINTS = (
    Scenario("RPC: 16 instances that share 16 checks with long names", READER, _shared_checks),
    Scenario("RPC: settings that no server could read", WRITER,
             _call("Catalog.Register", _unreadable_settings, WRITER), short=True),
    Scenario("RPC: a signing request with a Diffie-Hellman key", WRITER,
             _call("ConnectCA.Sign", lambda: {"CSR": diffie_hellman_pem("CERTIFICATE REQUEST")}, WRITER),
             short=True),
)  # fmt: skip
