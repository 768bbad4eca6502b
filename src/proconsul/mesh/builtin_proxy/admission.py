"""Waits until our own datacenter's mesh gateway admits this machine (docs/design/tunnels.md).

The servers report a machine to the gateways when they sign its leaf, so its first call can be faster than
that report. If the refusal lasts, the servers have lost their note, and a new leaf makes them write it again.

A machine behind NAT, without enrolment, or with servers of Consul is never admitted in this way. It needs
`federation_source_cidrs`.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable

from proconsul.client import ApiError
from proconsul.domain.federation.gateway_banner import GatewayAdmission
from proconsul.net.gateway_probes import is_refused
from proconsul.net.stream import StreamError
from proconsul.util.address import Address

log = logging.getLogger("proconsul.proxy.upstream")

PROBE_S = 1.0
POLL_S = 0.1
RENEW_AFTER_S = 1.5
WAIT_S = 10.0
REPEAT_AFTER_S = 60.0
"""After a failed wait, calls fail immediately and request no leaf until this long after the wait began."""
REFUSED = (
    "the mesh gateway does not admit this machine's address. It admits an enrolled machine with a leaf at the"
    " address of its node. For any other caller, list its network"
    " in federation_source_cidrs in the gateway's proxy configuration"
)


class AdmissionWait:
    """All calls of one dialer share one wait and one new leaf, also if they try several gateways."""

    def __init__(self, renew_leaf: Callable[[], Awaitable[object]]) -> None:
        self._renew_leaf = renew_leaf
        self._began = -math.inf
        self._has_renewed = False

    async def wait(self, gateway: Address) -> bool:
        """Returns True if it had to wait. Raises `StreamError` if the gateway goes on refusing us.

        A gateway that is down, or is Consul's, does not count as refusing.
        """
        clock = asyncio.get_running_loop().time
        if not await self._is_refused(gateway):
            return False
        if clock() - self._began > REPEAT_AFTER_S:
            self._began = clock()
            self._has_renewed = False
        began = self._began
        while clock() - began < WAIT_S:
            if clock() - began > RENEW_AFTER_S and not self._has_renewed:
                await self._renew()
            await asyncio.sleep(POLL_S)
            if not await self._is_refused(gateway):
                self._began = -math.inf
                return True
        raise StreamError(REFUSED)

    async def _is_refused(self, gateway: Address) -> bool:
        deadline = asyncio.get_running_loop().time() + PROBE_S
        return await is_refused(gateway, GatewayAdmission.PROXIES, deadline)

    async def _renew(self) -> None:
        self._has_renewed = True
        try:
            await self._renew_leaf()
        except ApiError as error:
            log.warning("cannot get a new certificate, which the gateway needs: %s", error)
