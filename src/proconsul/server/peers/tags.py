"""The Serf tags of a server. Other agents, also of real Consul, recognise it by them."""

from proconsul.cluster.tags import RUNTIME_TAG, agent_tags, runtime_versions
from proconsul.domain.catalog.kubernetes import NAMESPACE_TAG, namespace_of_server
from proconsul.server.config import ServerConfig

RAFT_PROTOCOL = 3


FEDERATION_STATES_FLAG = "ft_fs"
INTENTION_ENTRIES_FLAG = "ft_si"


def server_tags(config: ServerConfig, *, wan: bool) -> dict[str, str]:
    """Returns the tags for the LAN or the WAN pool."""
    tags = {
        **agent_tags(config.identity),
        "role": "consul",
        "raft_vsn": str(RAFT_PROTOCOL),
        "port": str(config.addresses.rpc_advertise[1]),
        FEDERATION_STATES_FLAG: "1",
        INTENTION_ENTRIES_FLAG: "1",
    }
    if not wan:
        tags[RUNTIME_TAG] = runtime_versions()
    if not wan and config.wan is not None:
        tags["wan_join_port"] = str(config.wan.memberlist.advertise[1])
    if not wan and config.peering_port:  # `grpc_port` would invite peers to a port without TLS
        tags["grpc_tls_port"] = str(config.peering_port)
    if config.read_replica:
        tags |= {"read_replica": "1", "nonvoter": "1"}
    if config.bootstrap:
        tags["bootstrap"] = "1"
    if config.bootstrap_expect:
        tags["expect"] = str(config.bootstrap_expect)
    if config.rpc_tls.use_tls:
        tags["use_tls"] = "1"
    if namespace := namespace_of_server(config.join_lan.retry_join):
        tags[NAMESPACE_TAG] = namespace
    return tags
