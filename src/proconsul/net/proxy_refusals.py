"""Keeps a process from repeating a password that its HTTP proxy has refused, which could lock the account."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from proconsul.net.http_proxy import ProxyError, ProxyFault
from proconsul.util.gourl import Url

PAUSES_S = (15.0, 60.0, 240.0, 600.0)
"""The first is short, because a proxy also refuses a right password while its directory is down."""


class _Refusal(NamedTuple):
    proxy: Url
    message: str
    repeats: int
    retry_at: float


class ProxyRefusals:
    """Remembers the last refusal. Threads may share it, since they only replace one value."""

    def __init__(self) -> None:
        self._last: _Refusal | None = None

    @contextmanager
    def attempt(self, proxy: Url) -> Iterator[None]:
        """Encloses a use of the proxy. Raises the last refusal's `ProxyError` until its pause has ended.

        Another URL is tried immediately, and so is one without a password.
        """
        now = asyncio.get_running_loop().time()
        last = self._last if self._last and self._last.proxy == proxy else None
        if last and now < last.retry_at:
            raise ProxyError(ProxyFault.UNAUTHORIZED, last.message)
        repeats = min(last.repeats + 1, len(PAUSES_S) - 1) if last else 0
        if last:  # Concurrent callers leave the trial to this one.
            self._last = last._replace(retry_at=now + PAUSES_S[0])
        try:
            yield
        except Exception as error:
            cause = error if isinstance(error, ProxyError) else error.__cause__
            is_refusal = isinstance(cause, ProxyError) and cause.fault is ProxyFault.UNAUTHORIZED
            if is_refusal and proxy.authorization:
                self._last = _Refusal(proxy, str(cause), repeats, now + PAUSES_S[repeats])
            elif last:
                self._last = None
            raise
        self._last = None
