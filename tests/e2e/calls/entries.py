"""The config entries that are in force before each event."""

from typing import Any

from tests.e2e.calls.clients import HOST
from tests.e2e.calls.plan import ALL_SERVICES, CANARY, EXTERNAL, SERVICES, SPARE

type Fields = dict[str, Any]
PEER = "partner"
"""The name of each cluster for the other."""
INGRESS_PORTS = {"db": 8081, "api": 8082, "rpc": 8083}
CALLERS: dict[str, Fields] = {
    "local": {"Name": "web"},
    "ingress": {"Name": "ingress"},
    "one gateway": {"Name": "shop"},
    "two gateways": {"Name": "web"},
    "terminating": {"Name": "web"},
    "peered": {"Name": "web", "Peer": PEER},
    "relayed": {"Name": "shop"},
}
"""The caller of each path, as the source of an intention."""
EXPORTS = [{"Name": name, "Consumers": [{"Peer": PEER}]} for name in SERVICES]
LINKED = [{"Name": name} for name in EXTERNAL]


def sources(**rule: object) -> list[Fields]:
    """Returns an intention with this rule for each caller."""
    distinct = {str(caller): caller for caller in CALLERS.values()}
    return [caller | rule for caller in distinct.values()]


def listeners(**settings: object) -> list[Fields]:
    """Returns the listeners of the ingress gateway, with these settings for the services of HTTP."""
    return [
        {
            "Port": INGRESS_PORTS[name],
            "Protocol": protocol,
            "Services": [
                {"Name": name} | ({} if protocol == "tcp" else {"Hosts": [HOST], **settings})
            ],
        }
        for name, protocol in SERVICES.items()
    ]


UNTAGGED = {"envoy_stats_config_json": '{"use_all_default_tags": false}'}
"""Tagging the statistics of new clusters would take most of the processor that twenty Envoys share."""
SHARED: dict[tuple[str, str], Fields] = {
    ("mesh", "mesh"): {"Peering": {"PeerThroughMeshGateways": True}},
    ("proxy-defaults", "global"): {"MeshGateway": {"Mode": "local"}, "Config": UNTAGGED},
}
"""The entries that the peer has too, by kind and name."""
BASELINE: dict[tuple[str, str], Fields] = {
    **SHARED,
    **{("service-defaults", name): {"Protocol": value} for name, value in ALL_SERVICES.items()},
    ("service-defaults", SPARE): {"Protocol": "http"},
    **{("service-intentions", name): {"Sources": sources(Action="allow")} for name in ALL_SERVICES},
    ("service-defaults", CANARY): {"Protocol": "http"},
    ("service-intentions", CANARY): {"Sources": sources(Action="allow")},
    ("terminating-gateway", "terminating"): {"Services": LINKED},
    ("ingress-gateway", "ingress"): {"Listeners": listeners()},
    ("exported-services", "default"): {"Services": EXPORTS},
}


def entry(kind: str, name: str) -> Fields:
    """Returns the entry of the baseline, or an empty one. Consul refuses a name for the kind `mesh`."""
    named = {} if kind == "mesh" else {"Name": name}
    return {"Kind": kind, **named, **BASELINE.get((kind, name), {})}
