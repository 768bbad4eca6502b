"""Ends the calls of the built-in proxy and of `connect dial` to a machine that was revoked or withdrawn.

They follow the same rule as Envoy's filter chains. See docs/design/envoy.md.
"""

import asyncio
from collections.abc import Coroutine, Mapping
from typing import Any

from proconsul.client.models import TrustAnchorBundle
from proconsul.domain.mesh.ca.called import CalledCutoffs, Callee, is_cut
from proconsul.mesh.builtin_proxy.routes import DialRoute
from proconsul.util.command_errors import CommandError


class CallCutError(CommandError):
    """A call was ended, because its other end may be a thief."""

    def __init__(self, route: DialRoute) -> None:
        super().__init__(
            f"The connection to {route.service} in {route.datacenter} was closed, because a machine that"
            " may have served it has lost its access. Connect again."
        )


class OpenCalls:
    """The outbound calls of one process."""

    def __init__(self) -> None:
        self.cutoffs: Mapping[str, CalledCutoffs] = {}
        """Each update replaces this object."""
        self._callees: dict[asyncio.Timeout, Callee] = {}

    def take_cutoffs(self, anchors: TrustAnchorBundle) -> None:
        """Ends the calls that the new counts forbid."""
        before = self.cutoffs
        self.cutoffs = {
            name: CalledCutoffs(row.total, row.services) for name, row in anchors.called.items()
        }
        for limit, callee in self._callees.items():
            if is_cut(callee, before, self.cutoffs) and not limit.expired():
                limit.reschedule(0.0)

    async def guard(
        self,
        work: Coroutine[Any, Any, None],
        route: DialRoute,
        dialled_under: Mapping[str, CalledCutoffs],
    ) -> None:
        """Runs `work`. Cancels it, and raises `CallCutError`, at a cutoff for the called service.

        `dialled_under` is the value of `cutoffs` from before the handshake.
        """
        callee = route.datacenter, route.service
        if is_cut(callee, dialled_under, self.cutoffs):
            work.close()
            raise CallCutError(route)
        limit = asyncio.timeout(None)
        try:
            async with limit:
                self._callees[limit] = callee
                await work
        except TimeoutError:
            if not limit.expired():
                raise
            raise CallCutError(route) from None
        finally:
            self._callees.pop(limit, None)
