"""The settings of the gossip pools."""

import ipaddress
from collections.abc import Callable, Iterable
from copy import replace
from pathlib import Path

from msgspec.structs import asdict

from proconsul.cluster.pools import GossipSettings
from proconsul.gossip import keyring_file
from proconsul.gossip.core.memberlist import MemberlistConfig
from proconsul.gossip.core.memberlist.config import consul_lan_config, consul_wan_config
from proconsul.settings.agent import AgentConfig
from proconsul.settings.gossip import GossipTuning, JoinSection
from proconsul.util.address import Address
from proconsul.wire.memberlist_crypto import Keyring


def _allowed(networks: Iterable[str]) -> Callable[[str], bool] | None:
    """Returns a test for the addresses of members (`serf_*_allowed_cidrs`). None allows all."""
    allowed = [ipaddress.ip_network(network) for network in networks]
    if not allowed:
        return None
    return lambda host: any(ipaddress.ip_address(host) in network for network in allowed)


def _keyring(config: AgentConfig, file: str, pool: str) -> tuple[Keyring | None, Path | None]:
    """The pool's gossip keys, and the file that keeps changes of them. Raises `ConfigError`."""
    key = config.encrypt.key
    if config.encrypt.disable_keyring_file or not config.data_dir:
        return (Keyring(key) if key is not None else None), None
    path = Path(config.data_dir) / file
    keyring = keyring_file.load(path, key, pool, is_managed=config.agent_ca.enabled)
    return keyring, path if keyring is not None else None


def _settings(
    config: AgentConfig,
    base: MemberlistConfig,
    tuning: GossipTuning,
    join: JoinSection,
    keys: tuple[Keyring | None, Path | None],
    bind: Address,
) -> GossipSettings:
    return GossipSettings(
        memberlist=replace(
            base,
            **asdict(tuning),
            address_allowed=_allowed(join.allowed_cidrs),
            keyring=keys[0],
            verify_incoming=config.encrypt.verify_incoming,
            verify_outgoing=config.encrypt.verify_outgoing,
            suspects_may_move=True,
        ),
        coordinates=not config.disable_coordinates,
        keyring_file=keys[1],
        encrypt=config.encrypt.key,
        bind=bind,
        reconnect_timeout_s=join.reconnect_timeout_s,
    )


def lan_settings(config: AgentConfig) -> GossipSettings:
    """Returns the settings of the pool of this datacenter. Raises `ConfigError`."""
    addresses = config.addresses
    base = consul_lan_config(config.node_name, addresses.serf_lan_advertise)
    base = replace(base, log_name="memberlist.lan")
    keys = _keyring(config, keyring_file.LAN_FILE, "LAN")
    settings = _settings(
        config=config,
        base=base,
        tuning=config.gossip_lan,
        join=config.join_lan,
        keys=keys,
        bind=addresses.serf_lan_bind,
    )
    return replace(settings, separates_clusters=not config.agent_ca.enabled)


def wan_settings(config: AgentConfig) -> GossipSettings | None:
    """Returns the settings of the pool of all servers; None if it is disabled. Raises `ConfigError`."""
    addresses = config.addresses
    if addresses.serf_wan_bind is None or addresses.serf_wan_advertise is None:
        return None
    name = f"{config.node_name}.{config.datacenter}"
    base = consul_wan_config(name, addresses.serf_wan_advertise)
    base = replace(base, log_name="memberlist.wan")
    if config.federates_through_gateways:
        own = config.datacenter
        base = replace(
            base,
            require_node_names=True,
            # Packets travel through gateways already, so a ping by TCP would only try the same route again.
            disable_tcp_pings=lambda node: node.rpartition(".")[2] != own,
            # Gateways route by name, and certificates prove the name.
            addressed_by_name=lambda node: node.rpartition(".")[2] != own,
        )
    keys = _keyring(config, keyring_file.WAN_FILE, "WAN")
    return _settings(
        config=config,
        base=base,
        tuning=config.gossip_wan,
        join=config.join_wan,
        keys=keys,
        bind=addresses.serf_wan_bind,
    )
