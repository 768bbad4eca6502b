"""Asks a mesh gateway about itself, with the reserved server names of `gateway_banner`."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from proconsul.domain.federation.gateway_banner import (
    ADMITTED,
    BANNER_PREFIX,
    GatewayAdmission,
    client_hello,
)
from proconsul.net import tcp
from proconsul.net.egress import DIRECT, Egress
from proconsul.net.http_proxy import ProxyError, ProxyFault, proxy_name
from proconsul.runtime.scope import run_concurrently
from proconsul.util.address import Address, host_port
from proconsul.util.errors import ProconsulError
from proconsul.util.gourl import Url

_TLS_RECORDS = (b"\x15\x03", b"\x16\x03")
"""An alert, and a handshake."""


async def read_banner(
    gateway: Address, name: str, deadline: float, protocol: str = "", egress: Egress = DIRECT
) -> str:
    """Returns a gateway's own response to a server name. Raises `ProconsulError`, `OSError`, `ValueError`."""
    async with asyncio.timeout_at(deadline):
        stream = await egress.connect(gateway, deadline)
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


async def responding_gateways(
    gateways: Sequence[Address], name: str, deadline: float, proxy: Url | None
) -> list[Address]:
    """Returns those that send the banner for a server name, through `proxy` if there is one.

    Raises `ProxyError` if the proxy has prevented that for all of them.
    """

    async def ask(gateway: Address) -> bool | ProxyError:
        try:
            stream = await tcp.connect(gateway, deadline, proxy=proxy)
        except tcp.ConnectError as error:
            return error.__cause__ if isinstance(error.__cause__, ProxyError) else False
        response = b""
        try:
            with suppress(ProconsulError, TimeoutError):
                async with asyncio.timeout_at(deadline):
                    await stream.write(client_hello(name))
                    response = bytes(await stream.read())
        finally:
            stream.abort()
        if proxy and response.startswith(_TLS_RECORDS):  # A gateway responds in plain text.
            message = (
                f"{proxy_name(proxy)} decrypts TLS: another TLS server has responded in place of the"
                f" gateway at {host_port(gateway)}"
            )
            return ProxyError(ProxyFault.DECRYPTS, message)
        return BANNER_PREFIX.encode() in response

    results = await run_concurrently("banners", map(ask, gateways))
    errors = [result for result in results if isinstance(result, ProxyError)]
    if errors and len(errors) == len(results):
        raise min(errors, key=lambda error: error.fault.value)
    return [gateway for gateway, result in zip(gateways, results, strict=True) if result is True]
