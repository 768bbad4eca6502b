"""Recognises a path MTU black hole (RFC 2923): a gateway's banner arrives, but its padded banner does not."""

import asyncio
from contextlib import suppress
from functools import partial

from proconsul.domain.diagnosis.causes import routes
from proconsul.domain.diagnosis.findings import FaultPlace
from proconsul.domain.federation.gateway_banner import BANNER_PREFIX, client_hello
from proconsul.federation.status.failures import Failure
from proconsul.net.egress import DIRECT, Egress
from proconsul.rpc.dialer import DialStage
from proconsul.runtime.scope import TaskScope
from proconsul.util.address import Address
from proconsul.util.errors import ProconsulError

HEDGE_S = 0.3
"""After this time, further probes rule out a lost packet, and one silent gateway among several."""
LEAD_S = 1.0
"""The small banner must arrive this long before the deadline, or the link may only be slow."""
RESPONSE_BYTES_MAX = 8192


async def drops_large_packets(
    gateway: Address, name: str, deadline: float, egress: Egress = DIRECT
) -> bool:
    """Returns True if only small packets pass between our gateway and the one with the banner `name`."""
    ask = partial(_ask, egress, gateway, name)
    async with TaskScope("packet-size") as scope:
        large = [scope.spawn("large", ask(deadline, is_padded=True))]
        await asyncio.wait(large, timeout=HEDGE_S)
        if large[0].done():
            return False
        large += [scope.spawn("large", ask(deadline, is_padded=True)) for _ in range(2)]
        if not await ask(deadline - LEAD_S, is_padded=False):
            return False
        for probe in asyncio.as_completed(large):
            if await probe is not None:
                return False
    return True


async def _ask(
    egress: Egress, gateway: Address, name: str, deadline: float, *, is_padded: bool
) -> bool | None:
    """Returns True for a whole banner, None after a timeout, and False for any other end."""
    response = b""
    with suppress(ProconsulError, OSError):
        stream = await egress.connect(gateway, deadline)
        try:
            async with asyncio.timeout_at(deadline):
                await stream.write(client_hello(name, is_padded=is_padded))
                while len(response) < RESPONSE_BYTES_MAX and (data := await stream.read()):
                    response += data
                    if b"\n" in response.partition(BANNER_PREFIX.encode())[2]:
                        return True
        except TimeoutError:
            return None
        finally:
            stream.abort()
    return False


def mtu_failure(here: str, there: str) -> Failure:
    """Returns the failure of a route on which `drops_large_packets` holds."""
    return Failure.at(
        DialStage.SNI,
        routes.PATH_MTU,
        f"the network between {here} and {there} passes small packets, but drops large ones: its MTU"
        " is lower than that of the gateways",
        fault=FaultPlace.of_link(here, there),
    )
