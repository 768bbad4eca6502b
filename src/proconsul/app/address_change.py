"""Lets an enrolled machine follow a change of its address while it runs, as after a suspend.

Raft, gossip and the check for copies take a new address only at a start. So the agent exits, and its service
manager restarts it. The gateway's Envoy keeps running, and gets its new listener by xDS.

Without systemd, or if the machine has had that address before, as with a virtual IP, it only logs an error.

See docs/design/tunnels.md.
"""

import asyncio
import logging
from collections.abc import Callable, Collection
from contextlib import suppress
from copy import replace
from functools import partial
from pathlib import Path

from msgspec.structs import asdict

from proconsul.agent.services.persisted import Persisted, Registration
from proconsul.app.fallback import ConfigFallback
from proconsul.config import sockaddr
from proconsul.config.load import Loaded, load_config
from proconsul.domain.catalog.types import HealthCheck, NodeService
from proconsul.domain.enrolment.machines import GATEWAY_SERVICE
from proconsul.net.local_addresses import can_bind
from proconsul.runtime import systemd
from proconsul.runtime.polling import next_poll
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ConfigError

log = logging.getLogger("proconsul.agent")

CHECK_S = 5.0
CHECKS_PER_LISTING = 6
"""Listing all addresses takes milliseconds on a machine with many containers, so it is done less often."""


async def wait_for_new_address(config: AgentConfig, fallback: ConfigFallback | None = None) -> str:
    """Returns the address that has replaced the agent's, if systemd is there to restart it.

    An address that the machine had beside its own, such as a virtual IP or that of a bridge, is no successor:
    `bind_addr` yields it whenever the link or the lease is briefly gone. Raises `OSError`.
    """
    own = config.addresses.bind
    others: set[str] = set()
    reported = ""
    checks = 0
    while True:
        if can_bind(own):
            if checks % CHECKS_PER_LISTING == 0:
                present = {str(row.address) for row in sockaddr.interfaces()}
                others = present if own in present else others
            checks += 1
            reported = ""
        elif (address := await _configured_address(config, fallback)) not in (own, reported):
            if address not in others and systemd.is_supervised():
                return address
            log.error("this machine has lost %s. To use %s, restart the agent", own, address)
            reported = address
        await next_poll(CHECK_S)


async def _configured_address(config: AgentConfig, fallback: ConfigFallback | None) -> str:
    """Returns the address that a new start would use, or the present one if that start would fail."""
    loaders: list[Callable[[], Loaded | None]] = [partial(load_config, config.argv)]
    if fallback is not None:
        loaders.append(fallback.load_copy)
    for load in loaders:
        with suppress(ConfigError):  # Without a network, the template yields nothing.
            loaded = await asyncio.to_thread(load)
            if loaded and can_bind(loaded.config.addresses.bind):
                return loaded.config.addresses.bind
    return config.addresses.bind


async def move_gateway(data_dir: Path, former: Collection[str], address: str) -> None:
    """Replaces the agent's `former` addresses in the stored registration of its gateway, if they are lost.

    Await it before the registrations are restored. Raises `NotKeptError`.
    """
    moves = {host: address for host in former if not can_bind(host)}
    if not moves:
        return
    files = Persisted(data_dir)

    def rewrite(registration: Registration) -> None:
        for stored in files.services():
            if stored.service.id == GATEWAY_SERVICE and stored.service.address in moves:
                registration.service(_moved(stored.service, moves), stored.token)
        for row in files.checks():
            if row.check.service_id == GATEWAY_SERVICE and row.chk_type:
                host, _, port = row.chk_type.tcp.rpartition(":")
                if host in moves:
                    how = replace(row.chk_type, tcp=f"{address}:{port}")
                    registration.check(HealthCheck(**asdict(row.check)), how, row.token)

    await files.keep(rewrite)


def _moved(service: NodeService, moves: dict[str, str]) -> NodeService:
    tagged = {
        tag: replace(row, address=moves.get(row.address, row.address))
        for tag, row in (service.tagged_addresses or {}).items()
    }
    return replace(service, address=moves[service.address], tagged_addresses=tagged)
