"""Chooses the configuration of a start, and waits for its addresses. Consul exits instead.

An agent under systemd may take the copy of the operator's files (see `config.last_good`):

    the present files                      the copy is used
    cannot be read, or are invalid         immediately
    name an address that is missing        after `BOOT_POLLS`, since the network may be late
    are valid, but the start has failed    after several attempts, since the fault may pass
"""

import asyncio
import itertools
import signal
from collections.abc import Callable, Sequence
from contextlib import suppress

from proconsul.app.fallback import ConfigFallback
from proconsul.config import sockaddr
from proconsul.config.addresses import is_any, listeners_of
from proconsul.config.errors import MissingAddressError
from proconsul.config.load import Loaded, load_config
from proconsul.net.local_addresses import is_unassigned
from proconsul.runtime import systemd
from proconsul.runtime.time_limit import wait_for_event
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ConfigError

_LOOPBACK = ("127.", "localhost", "::1", "[::1]")
POLL_S = 1.0
POLLS_PER_REPORT = 60
BOOT_POLLS = 30
"""After this many polls, the agent reports readiness to systemd, so that it does not block the boot."""


def load_with_addresses(
    argv: Sequence[str], report: Callable[[str], None], fallback: ConfigFallback | None = None
) -> Loaded | None:
    """Returns the configuration once this machine has its addresses; None after SIGINT or SIGTERM.

    It reads the files again at each attempt, so a correction also ends the wait. Raises `ConfigError` and
    `OSError` for all other faults.
    """
    try:
        return _choose(argv, fallback, has_waited=False)
    except MissingAddressError:
        return asyncio.run(_wait(argv, report, fallback))


async def _wait(
    argv: Sequence[str], report: Callable[[str], None], fallback: ConfigFallback | None
) -> Loaded | None:
    stopped = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stopped.set)
    loop.add_signal_handler(signal.SIGHUP, lambda: None)
    polls = itertools.count()
    while not stopped.is_set():
        poll = next(polls)
        try:
            loaded = _choose(argv, fallback, has_waited=poll >= BOOT_POLLS)
        except MissingAddressError as error:
            if poll % POLLS_PER_REPORT == 0:
                report(f"Waiting for an address: {error}")
                systemd.notify(b"STATUS=Waiting for an address")
            if poll == BOOT_POLLS:
                systemd.notify(systemd.READY)
            await wait_for_event(stopped, POLL_S)
        else:
            systemd.notify(b"STATUS=")
            return loaded
    return None


def _choose(argv: Sequence[str], fallback: ConfigFallback | None, *, has_waited: bool) -> Loaded:
    if fallback is None:
        return _with_addresses(load_config(argv))
    fallback.read_files()
    try:
        present = _with_addresses(load_config(argv))
    except ConfigError as error:
        lacks_address = isinstance(error, MissingAddressError)
        if (lacks_address and not has_waited) or (copy := fallback.load_copy()) is None:
            raise
        _with_addresses(copy)
        with suppress(ConfigError):  # The network may have come up between the two checks.
            return _with_addresses(load_config(argv))
        fallback.use_copy(copy.config, str(error), are_files_valid=lacks_address)
        return copy
    if (repeated := fallback.repeated_error()) is None or (copy := fallback.load_copy()) is None:
        return present
    fallback.use_copy(copy.config, repeated, are_files_valid=True)
    return copy


def _with_addresses(loaded: Loaded) -> Loaded:
    """Returns its argument, or raises `MissingAddressError`."""
    if _is_stranded(loaded.config):
        raise MissingAddressError(
            "this machine has only a loopback address, which the agents in retry_join cannot reach",
            remedy="Connect the network, or set bind_addr",
        )
    for setting, addresses in listeners_of(loaded.config).items():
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
