"""Lets requests that changed a registration wait until the servers have been sent the change."""

import asyncio

WAIT_S_MAX = 2.0
"""A request completes after this time even if its change is still in flight."""


class Delivery:
    """Which `LocalState.version` the servers have been sent, and who waits for a later one."""

    def __init__(self) -> None:
        self._sent_version = -1
        self._waiting: dict[asyncio.Future[None], int] = {}
        """The version that each caller of `wait_for` needs."""
        self._is_failing = False
        """The last changes did not reach the servers in time, so nobody waits for the next ones."""

    async def wait_for(self, version: int) -> None:
        """Return when everything up to `version` was sent, or when waiting has become pointless."""
        if version <= self._sent_version or self._is_failing:
            return
        sent = asyncio.get_running_loop().create_future()
        self._waiting[sent] = version
        try:
            async with asyncio.timeout(WAIT_S_MAX):
                await sent
        except TimeoutError:
            self._is_failing = True
        finally:
            del self._waiting[sent]

    def succeeded(self, version: int) -> None:
        """The servers answered all changes up to `version`, if only with a refusal."""
        self._is_failing = False
        self._sent_version = version
        self._release(version)

    def failed(self) -> None:
        """The servers cannot be reached, or nothing is sent any more."""
        self._is_failing = True
        self._release(None)

    def _release(self, version: int | None) -> None:
        """Wake those who wait for `version` or an earlier one; None wakes everybody."""
        for sent, wanted in self._waiting.items():
            if (version is None or wanted <= version) and not sent.done():
                sent.set_result(None)
