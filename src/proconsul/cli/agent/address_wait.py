"""Lets an agent that starts before the network wait for its addresses. Consul exits instead."""

from __future__ import annotations

import asyncio
import itertools
import signal
from collections.abc import Callable, Sequence

from proconsul.config import sockaddr
from proconsul.config.addresses import is_any
from proconsul.config.errors import MissingAddressError
from proconsul.config.load import Loaded, load_config
from proconsul.net.local_addresses import is_unassigned
from proconsul.runtime import systemd
from proconsul.runtime.time_limit import wait_for_event
from proconsul.settings.agent import AgentConfig

_LOOPBACK = ("127.", "localhost", "::1", "[::1]")
POLL_S = 1.0
POLLS_PER_REPORT = 60
BOOT_POLLS = 30
"""After this many polls, the agent reports readiness to systemd, so that it does not block the boot."""


def load_with_addresses(argv: Sequence[str], report: Callable[[str], None]) -> Loaded | None:
    """Returns the configuration once this machine has its addresses; None after SIGINT or SIGTERM.

    It reads the files again at each attempt, so a correction also ends the wait. Raises `ConfigError` and
    `OSError` for all other faults.
    """
    try:
        return _load(argv)
    except MissingAddressError:
        return asyncio.run(_wait(argv, report))


async def _wait(argv: Sequence[str], report: Callable[[str], None]) -> Loaded | None:
    stopped = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stopped.set)
    loop.add_signal_handler(signal.SIGHUP, lambda: None)
    polls = itertools.count()
    while not stopped.is_set():
        try:
            loaded = _load(argv)
        except MissingAddressError as error:
            if (poll := next(polls)) % POLLS_PER_REPORT == 0:
                report(f"Waiting for an address: {error}")
                systemd.notify(b"STATUS=Waiting for an address")
            if poll == BOOT_POLLS:
                systemd.notify(systemd.READY)
            await wait_for_event(stopped, POLL_S)
        else:
            systemd.notify(b"STATUS=")
            return loaded
    return None


def _load(argv: Sequence[str]) -> Loaded:
    loaded = load_config(argv)
    own = loaded.config.addresses
    if _is_stranded(loaded.config):
        raise MissingAddressError(
            "this machine has only a loopback address, which the agents in retry_join cannot reach",
            remedy="Connect the network, or set bind_addr",
        )
    listeners = {
        "bind_addr": (own.rpc_bind,) if loaded.config.server else (),
        "bind_addr or serf_lan": (own.serf_lan_bind,),
        "serf_wan": (own.serf_wan_bind,) if loaded.config.server else (),
        "client_addr or addresses": (*own.dns, *own.http, *own.https, *own.grpc, *own.grpc_tls),
    }
    for setting, addresses in listeners.items():
        for host in (address[0] for address in addresses if isinstance(address, tuple)):
            if not is_any(host) and is_unassigned(host):
                raise MissingAddressError(
                    f"{host} is not an address of this machine",
                    remedy=f"If its address has changed, correct {setting}, or run `proconsul setup` again",
                )
    return loaded


def _is_stranded(config: AgentConfig) -> bool:
    """Without any network, the default address is loopback, as in Consul. That suits only one machine."""
    own = config.addresses
    return (
        is_any(own.bind)
        and own.advertise.startswith(_LOOPBACK)
        and not all(entry.startswith(_LOOPBACK) for entry in config.join_lan.retry_join)
        and sockaddr.private_ipv4(sockaddr.interfaces()) == [own.advertise]
    )
