"""Decides whether a server's connection to a gateway passes the site's HTTP proxy."""

from collections.abc import Callable
from dataclasses import dataclass, field

from proconsul.net import http_proxy, tcp
from proconsul.net.proxy_refusals import ProxyRefusals
from proconsul.util.address import Address
from proconsul.util.gourl import Url


@dataclass(frozen=True, slots=True)
class Egress:
    """Without `read_proxy`, all connections are direct. With it, only those to our own gateways are."""

    read_proxy: Callable[[], Url] | None = None
    """Returns the present proxy. It may raise `ProxyError`."""
    is_own: Callable[[Address], bool] = lambda _gateway: False
    refusals: ProxyRefusals = field(default_factory=ProxyRefusals)

    async def connect(
        self, gateway: Address, deadline: float, unacked_s_max: float = tcp.UNACKED_S_MAX
    ) -> tcp.TcpStream:
        """Returns a connection before `deadline` (event loop's clock). Raises `ConnectError`."""
        if not self.read_proxy or self.is_own(gateway):
            return await tcp.connect(gateway, deadline, unacked_s_max=unacked_s_max)
        try:
            with self.refusals.attempt(proxy := self.read_proxy()):
                return await tcp.connect(
                    gateway, deadline, unacked_s_max=unacked_s_max, proxy=proxy
                )
        except http_proxy.ProxyError as error:
            raise tcp.ConnectError(str(error)) from error


DIRECT = Egress()
