"""Recognizes the admin interfaces of Envoys, so that checks and proxies do not lead to them.

Such an interface has no authentication, and can stop its Envoy or show its configuration. A port number alone
decides nothing, because an application may use the same one, and any proxy can report any port. It only says
where to ask: an address counts as an admin interface if it responds like one.

Only the ports 19000 to 19999 are asked, and those that the agent's Envoys report when they connect. A
listener that already leads to the admin port of a new Envoy therefore stays open until that Envoy connects.
"""

import asyncio
from collections.abc import Mapping

from proconsul.net.outbound import converse
from proconsul.runtime.wakeup import Signal
from proconsul.util.address import is_ip, is_resolvable
from proconsul.util.defaults import ADMIN_PORT_KEY

USUAL_PORTS = frozenset(range(19000, 20000))
"""These cover Envoys that report no port, such as those that Consul has started."""
HARMLESS_PATHS = ("/ready", "/stats/prometheus")
REFUSAL = f"it is Envoy's admin interface, of which only {' and '.join(HARMLESS_PATHS)} may be used"


class AdminPorts:
    """The ports at which the Envoys of one agent may have their admin interfaces."""

    def __init__(self, address: str) -> None:
        """`address` is the IP address that the agent advertises."""
        self._own_hosts = ("127.0.0.1", "::1", address)
        self.candidates = USUAL_PORTS
        self.envoy_connected = Signal()
        self.version = 1
        """It rises whenever `envoy_connected` fires."""

    def note_envoy(self, metadata: Mapping[str, str]) -> None:
        """Takes the headers of an xDS stream that has been admitted."""
        port = metadata.get(ADMIN_PORT_KEY, "")
        if port.isdecimal() and len(port) <= 5:
            self.candidates |= {int(port)}
        self.version += 1
        self.envoy_connected.fire()

    async def leads_to_admin(self, host: str, port: int) -> bool | None:
        """Returns None if nothing accepts connections there. The caller sets the timeout.

        A name also stands for this machine, since its next lookup may give another address. Sidecars try
        ::1 after 127.0.0.1.
        """
        if port not in self.candidates:
            return False
        others = ("::1",) if host == "127.0.0.1" else () if is_ip(host) else self._own_hosts
        found = None
        for each in dict.fromkeys(
            (*others, host) if is_ip(host) or is_resolvable(host) else others
        ):
            try:
                if found := await converse(
                    host=each, port=port, tls=None, server_name="", exchange=_lists_admin_commands
                ):
                    break
            except OSError, ValueError:
                continue
        return found


async def _lists_admin_commands(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
    writer.write(b"GET /help HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
    try:
        if b"\r\nserver: envoy\r\n" not in await reader.readuntil(b"\r\n\r\n"):
            return False
        await reader.readuntil(b"/quitquitquit")
    except asyncio.IncompleteReadError, asyncio.LimitOverrunError, ConnectionError:
        return False
    return True
