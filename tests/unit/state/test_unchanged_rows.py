"""A write changes a row exactly if it does in Consul 1.16, whichever program has encoded it."""

from typing import Any

import pytest

from proconsul.domain.log.messages import MessageType
from proconsul.state.fsm import Fsm
from proconsul.state.tables import GATEWAY_SERVICES, SERVICES, Tables
from proconsul.wire.msgpack import pack

type Command = tuple[MessageType, Any]


def applied(*commands: Command) -> Tables:
    """Applies the commands from index 2 on."""
    flag = {"Op": "upsert", "Entry": {"Key": "virtual-ips", "Value": "true"}}
    fsm = Fsm()
    for index, (type_, body) in enumerate([(MessageType.SYSTEM_METADATA, flag), *commands], 1):
        assert not isinstance(fsm.apply(index, bytes([type_]) + pack(body)), Exception)
    return fsm.store.tables


def proxy(fields: dict[str, Any], peer: str = "") -> Command:
    service = {"Kind": "connect-proxy", "ID": "p", "Service": "p"}
    settings = {"Proxy": {"DestinationServiceName": "api"} | fields}
    return MessageType.REGISTER, {"Node": "n", "PeerName": peer, "Service": service | settings}


def ingress(fields: dict[str, Any]) -> Command:
    listener = {"Port": 80, "Protocol": "tcp", "Services": [{"Name": "api"} | fields]}
    entry = {"Kind": "ingress-gateway", "Name": "in", "Listeners": [listener]}
    return MessageType.CONFIG_ENTRY, pack(entry["Kind"]) + pack({"Op": "upsert", "Entry": entry})


@pytest.mark.parametrize(
    ("old", "new", "is_change"),
    [
        ({}, {"EnvoyExtensions": None, "Mode": "", "AccessLogs": {}}, False),
        ({"TransparentProxy": None}, {"TransparentProxy": {}}, False),
        ({"MutualTLSMode": None}, {"MutualTLSMode": ""}, False),
        ({}, {"EnvoyExtensions": []}, True),
        (
            {"EnvoyExtensions": [{"Arguments": {"a": 1}}]},
            {"EnvoyExtensions": [{"Arguments": {"a": True}}]},
            True,
        ),
    ],
)
def test_proxies_are_compared_as_in_go(old: Any, new: Any, is_change: bool) -> None:
    for pair in ((old, new), (new, old)):
        assert applied(*map(proxy, pair)).index[SERVICES] == 2 + is_change


@pytest.mark.parametrize(
    ("old", "new", "is_change"),
    [
        ({}, {"PassiveHealthCheck": None, "TLS": None, "MaxConnections": 0}, False),
        ({"TLS": {}}, {"TLS": {"SDS": None}}, False),
        ({}, {"RequestHeaders": {}}, True),
        ({"PassiveHealthCheck": {}}, {"PassiveHealthCheck": {"MaxEjectionPercent": 0}}, True),
    ],
)
def test_listeners_are_compared_as_in_go(old: Any, new: Any, is_change: bool) -> None:
    for pair in ((old, new), (new, old)):
        assert applied(*map(ingress, pair)).index[GATEWAY_SERVICES] == 2 + is_change


def test_an_imported_proxy_takes_the_peer_of_its_request_and_matches_wildcards() -> None:
    t = applied(ingress({"Name": "*"}), proxy({}, peer="east"))
    assert t.imported["east"].services["n"]["p"].peer_name == "east"
    assert ("in", "api", 80) in t.gateway_services
    assert not t.services
