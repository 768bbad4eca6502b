"""Fetches a client's settings from the servers, before the agent is built (`auto_config`).

The client's own settings override those from the servers, which it keeps in `auto-config-settings.json`. It
asks again at every start, and uses that file if its JWT has expired. The certificate is not stored, so every
start waits for a server.

Servers of Consul must also set `auto_encrypt.allow_tls`, and are asked only at the first start. While Consul
leads a mixed quorum, `server_addresses` must contain one of its servers.
"""

import asyncio
import json
import logging
from copy import replace
from pathlib import Path

from msgspec.structs import asdict

from proconsul.cluster.discovery.resolver import JoinResolver, split_host_port
from proconsul.config.auto_config import FILE, received, received_token
from proconsul.config.load import load_config
from proconsul.config.tls import tls_config
from proconsul.domain.base import decode, encode
from proconsul.domain.enrolment.auto_config import AutoConfigRequest, ClientSettings
from proconsul.domain.enrolment.initial_config import InitialRequest, InitialResponse
from proconsul.domain.errors import UnknownMethodError
from proconsul.net.dns_exchange import lookup_host
from proconsul.net.tls_config import TlsContexts
from proconsul.rpc.client.insecure import InsecureCaller
from proconsul.rpc.dialer import Destination
from proconsul.rpc.methods import AUTO_CONFIG_INITIAL, AUTO_CONFIG_REQUEST
from proconsul.rpc.server.enrolment import CALL_S
from proconsul.runtime import atomic_file, text_file
from proconsul.runtime.backoff import remote_backoff
from proconsul.settings.agent import AgentConfig
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ProconsulError

log = logging.getLogger("proconsul.agent.auto-config")


async def configured(config: AgentConfig) -> AgentConfig:
    """Returns the configuration with the servers' settings. Raises `ConfigError`, `OSError`.

    The first start retries until a server accepts. Later ones try once, because the JWT may have expired.
    """
    tls = TlsContexts(tls_config(config))
    backoff = remote_backoff()
    caller = InsecureCaller(tls, config.domain, config.addresses.rpc_bind[0])
    while (settings := await _request(config, caller)) is None:
        if received(config.data_dir).tree:
            log.info("using the settings that the servers sent earlier")
            return config
        await backoff.wait()
    tree = asdict(settings)
    tree["acl"] = {**settings.acl, "tokens": {"agent": tree.pop("agent_token")}}
    atomic_file.write(Path(config.data_dir, FILE), json.dumps(tree))
    return replace(load_config(config.argv).config, node_id=config.node_id)


async def _request(config: AgentConfig, caller: InsecureCaller) -> ClientSettings | None:
    auto = config.auto_config
    clock = asyncio.get_running_loop().time
    for address in await server_addresses(config):
        try:
            jwt = auto.intro_token or await asyncio.to_thread(text_file.read, auto.intro_token_file)
            request = AutoConfigRequest(
                datacenter=config.datacenter,
                node=config.node_name,
                node_id=config.node_id,
                jwt=jwt.strip(),
                earlier_token=received_token(config.data_dir),
            )
            server = Destination(config.datacenter, "", address)
            return await _call(caller, server, request, clock() + CALL_S)
        except (ProconsulError, OSError) as error:
            log.warning(
                "auto_config failed: addr=%s error=%s", host_port(address), str(error) or "timeout"
            )
    return None


async def _call(
    caller: InsecureCaller, server: Destination, request: AutoConfigRequest, deadline: float
) -> ClientSettings:
    try:
        body = await caller.call(server, AUTO_CONFIG_REQUEST.name, encode(request), deadline)
        return decode(body, ClientSettings)
    except UnknownMethodError:
        # Consul creates another token for each request, so it is asked only at the first start.
        if request.earlier_token:
            raise
    initial = InitialRequest(request.datacenter, request.node, request.jwt.strip())
    body = await caller.call(server, AUTO_CONFIG_INITIAL.name, encode(initial), deadline)
    return decode(body, InitialResponse).settings


async def server_addresses(config: AgentConfig) -> list[Address]:
    """Resolves `auto_config.server_addresses` to the addresses of RPC ports."""
    entries = list(config.auto_config.server_addresses)
    found: list[Address] = []
    if any("provider=" in entry for entry in entries):
        entries = await JoinResolver().join_addresses(entries)
    for entry in entries:
        try:
            host, port = split_host_port(entry, config.ports.server)
            found += [(address, port) for address in await lookup_host(host)]
        except (ProconsulError, ValueError) as error:
            log.warning("cannot resolve %s in auto_config.server_addresses: %s", entry, error)
    return found
