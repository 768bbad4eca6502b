"""Starts and reloads the DNS interface of an agent."""

import asyncio
import ipaddress
import logging
import os
import random
import socket
import time
from collections.abc import Callable
from copy import replace

from proconsul.agent.agent import Agent
from proconsul.interfaces.dns.server import DnsServer
from proconsul.interfaces.dns.settings import DnsSettings, Recursor
from proconsul.net.dns_exchange import exchange
from proconsul.net.dns_server import DnsListener
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import host_port, is_ip
from proconsul.util.errors import ConfigError, ListenError
from proconsul.wire import dns

log = logging.getLogger("proconsul.agent")

DNS_PORT = 53


class DnsInterface:
    """All DNS listeners of an agent. Build it by `start_dns`."""

    def __init__(self, server: DnsServer, listener: DnsListener, settings: DnsSettings) -> None:
        self._server = server
        self._listener = listener
        self._settings = settings

    async def reload(self, config: AgentConfig) -> None:
        """Take over new settings, except for the domains. Raises `ConfigError`."""
        settings = await dns_settings(config)
        self._settings = replace(
            settings, domain=self._settings.domain, alt_domain=self._settings.alt_domain
        )
        self._server.reconfigure(self._settings)

    async def resolve(self, message: bytes, source_ip: str, tcp: bool, token: str) -> bytes | None:
        """Returns the response to a message that came with a token, or None if it gets none."""
        outcome = self._server.handle(message, source_ip, tcp, token)
        return outcome if outcome is None or isinstance(outcome, bytes) else await outcome

    async def aclose(self) -> None:
        """Stop listening."""
        await self._listener.aclose()


async def start_dns(agent: Agent, config: AgentConfig, token: Callable[[], str]) -> DnsInterface:
    """Listen on all of `addresses.dns`. Raises `ConfigError`."""
    settings = await dns_settings(config)
    clock = asyncio.get_running_loop().time
    server = DnsServer(
        agent=agent,
        settings=settings,
        exchange=exchange,
        token=token,
        rng=random.Random(),
        clock=clock,
        unix_s=time.time,
    )
    listener = DnsListener(server.handle)
    try:
        for address in config.addresses.dns:
            try:
                await listener.listen(*address, config.addresses.dns)
            except OSError as error:
                raise ListenError(
                    f"ports.dns: cannot listen on {host_port(address)}:"
                    f" {os.strerror(error.errno or 0)}; is another agent or name server running"
                    " here? Change ports.dns, addresses.dns or client_addr",
                    address,
                ) from error
            log.info("Started DNS server: address=%s network=udp+tcp", host_port(address))
    except ConfigError:
        await listener.aclose()
        raise
    return DnsInterface(server, listener, settings)


async def dns_settings(config: AgentConfig) -> DnsSettings:
    """The settings of the DNS interface, with the addresses of recursors. Raises `ConfigError`."""
    own = config.dns
    return DnsSettings(
        datacenter=config.datacenter,
        node_name=config.node_name,
        domain=dns.lower(dns.name_of(own.domain)),
        alt_domain=dns.lower(dns.name_of(own.alt_domain)),
        recursors=tuple([await _recursor(text) for text in own.recursors]),
        options=own,
        translate_wan_addrs=config.translate_wan_addrs,
    )


async def _recursor(text: str) -> Recursor:
    """`host`, `host:port`, `::1` or `[::1]:port`; the port is 53 unless given."""
    host = text
    port = DNS_PORT
    try:
        if text.startswith("["):
            host, _, rest = text[1:].partition("]")
            port = int(rest.removeprefix(":")) if rest else DNS_PORT
        elif text.count(":") == 1:
            host, _, rest = text.partition(":")
            port = int(rest)
        if not 0 < port < 65536:
            raise ValueError("invalid port")
    except ValueError as error:
        raise ConfigError(
            f"recursors: Invalid recursor address: {text}: {error}; give address or address:port"
        ) from None
    if is_ip(host):
        return str(ipaddress.ip_address(host)), port
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        raise ConfigError(
            f"recursors: Invalid recursor address: lookup {host}: {error}; give an IP address"
        ) from None
    address = found[0][4]
    return str(address[0]), port
