"""Asks a mesh gateway about itself, with the reserved server names of `gateway_banner`."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from proconsul.domain.federation.gateway_banner import ADMITTED, GatewayAdmission, client_hello
from proconsul.net import tcp
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError


async def read_banner(gateway: Address, name: str, deadline: float, protocol: str = "") -> str:
    """Returns a gateway's own response to a server name. Raises `ProconsulError`, `OSError`, `ValueError`."""
    async with asyncio.timeout_at(deadline):
        stream = await tcp.connect(gateway, deadline)
        try:
            await stream.write(client_hello(name, protocol=protocol))
            return bytes(await stream.read()).decode()
        finally:
            stream.abort()


async def is_refused(gateway: Address, role: GatewayAdmission, deadline: float) -> bool:
    """Returns True if a gateway works, but does not let this machine's address call other datacenters."""

    async def admits(name: GatewayAdmission) -> bool:
        with suppress(ProconsulError, OSError, ValueError):
            return ADMITTED in await read_banner(gateway, name, deadline)
        return False

    return not await admits(role) and await admits(GatewayAdmission.ANYBODY)
