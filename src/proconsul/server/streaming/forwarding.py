"""Prepares the requests of channels for other datacenters.

As in other calls, local tokens do not leave their datacenter. Only the forwarding server can therefore notice
that one is revoked. It then ends the channel, and the client subscribes to its views again.
"""

import asyncio
import secrets
from collections import OrderedDict
from dataclasses import dataclass, field

from msgspec.structs import replace

from proconsul.domain.base import encode
from proconsul.domain.catalog import subscriptions as s
from proconsul.rpc.forward import Forwarding
from proconsul.runtime.clients import BusyError

TOKENS_MAX = 65_536
"""The limit for all channels together."""
CHECK_S = 1.0
FORGET_S = 120.0
"""After this time without a request, the other datacenter has closed the channel."""


@dataclass(slots=True)
class _LocalTokens:
    checked_at: float
    tokens: dict[str, str] = field(default_factory=dict)
    """Each has the token that was sent in its place."""


class ForwardedChannels:
    """Remembers the local tokens that this server has removed from each channel."""

    def __init__(self, routes: Forwarding) -> None:
        self._routes = routes
        self._salt = secrets.token_bytes(16)
        self._channels = OrderedDict[str, _LocalTokens]()
        """In the order of `checked_at`."""
        self._count = 0

    def prepare(self, request: s.ChannelRequest) -> s.ChannelRequest:
        """Returns the request to forward. Raises `BusyError`."""
        now = asyncio.get_running_loop().time()
        is_local = self._routes.is_local_token
        lent_to = self._routes.discovery_token
        while self._channels and next(iter(self._channels.values())).checked_at + FORGET_S < now:
            self._count -= len(self._channels.popitem(last=False)[1].tokens)
        # The channel must not continue through another server, which would not know its tokens.
        name = s.digest_of([self._salt, encode(request.channel)])
        known = self._channels.get(name) or _LocalTokens(now)
        if known.checked_at + CHECK_S <= now:
            if not all(
                is_local(token) and lent_to(token) == sent for token, sent in known.tokens.items()
            ):
                return replace(request, channel="", subscribe=None)  # no channel has this name
            known.checked_at = now
            self._channels.move_to_end(name)
        views = request.subscribe or []
        local = {view.token: lent_to(view.token) for view in views if is_local(view.token)}
        if added := {token: sent for token, sent in local.items() if token not in known.tokens}:
            if self._count + len(added) > TOKENS_MAX:
                raise BusyError
            self._count += len(added)
            self._channels.setdefault(name, known).tokens.update(added)
        views = [
            replace(view, token=known.tokens[view.token]) if view.token in local else view
            for view in views
        ]
        return replace(request, channel=name, subscribe=views)
