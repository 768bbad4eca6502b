"""Sets up AutoEncrypt, by which a client gets its certificate from the servers."""

import logging
import random
from collections.abc import Callable

from proconsul.agent.agent import Agent
from proconsul.app import build
from proconsul.cluster.retry_join import Resolver
from proconsul.config.auto_config import received_token
from proconsul.enrolment.auto_encrypt import AutoEncrypt, AutoEncryptSettings
from proconsul.net.dns_exchange import DnsError, lookup_host
from proconsul.rpc.client.insecure import InsecureCaller
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import Address
lazy from proconsul.app.auto_config import server_addresses

log = logging.getLogger("proconsul.agent.auto-config")


class ServerFinder:
    """Finds the RPC ports of servers: by gossip, or else by the addresses that the agent is to join."""

    def __init__(self, config: AgentConfig, agent: Agent, resolver: Callable[[], Resolver]) -> None:
        self._config = config
        self._agent = agent
        self._resolver = resolver

    async def __call__(self) -> list[Address]:
        config = self._config
        known = self._agent.core.router.servers(config.datacenter)
        if known:
            return [server.address for server in known]
        if config.auto_config.enabled:
            return await server_addresses(config)
        join = config.join_lan
        entries = list(join.retry_join)
        if any("provider=" in entry for entry in entries):
            entries = await self._resolver().join_addresses(entries)
        found: list[Address] = []
        for entry in entries:
            try:
                addresses = await lookup_host(_host(entry))
            except DnsError as error:
                log.warning("IP resolution failed: host=%s error=%s", _host(entry), error)
                continue
            found.extend((address, config.ports.server) for address in addresses)
        return list(dict.fromkeys(found))


def _host(entry: str) -> str:
    """The host of an entry. Its port is left out, because it is the port of gossip."""
    if entry.startswith("["):
        return entry[1:].partition("]")[0]
    host, colon, rest = entry.rpartition(":")
    return host if colon and ":" not in host and rest.isdigit() else entry


def create(config: AgentConfig, agent: Agent, resolver: Callable[[], Resolver]) -> AutoEncrypt:
    """The agent's AutoEncrypt."""
    tls = agent.core.tls
    assert tls is not None, "a client with auto_encrypt.tls has contexts"
    # Servers sign only for the token from auto_config, also if the operator has set another agent token.
    issued_token = received_token(config.data_dir) if config.auto_config.enabled else ""
    settings = AutoEncryptSettings(
        identity=build.identity(config),
        dns_names=config.auto_encrypt.dns_san,
        addresses=config.auto_encrypt.ip_san,
        token=lambda: issued_token or agent.tokens.agent,
        servers=ServerFinder(config, agent, resolver),
    )
    if not tls.config.has_ca:
        log.warning(
            "auto_encrypt.tls without ca_file: the first answer of the servers is not verified"
        )
    caller = InsecureCaller(tls, config.domain, config.addresses.rpc_bind[0])
    return AutoEncrypt(settings, tls, caller, random.SystemRandom())
