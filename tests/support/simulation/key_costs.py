"""Measures what shared keys cost the spokes of a simulated hub. Each result is that of the worst spoke."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from unittest import mock

from proconsul.domain.base import encode
from proconsul.rpc import methods
from proconsul.server.replication.source import Primary
from tests.support.simulation import shared_keys
from tests.support.simulation.federation import Federation
from tests.support.simulation.replicas import server_of
from tests.support.simulation.wan_meter import HEADER_BYTES, WanMeter

SETTLE_S = 140
"""Within this time, unused connections close."""
_ENVELOPE_BYTES = 4 * HEADER_BYTES + 300
"""The packets of a call with their acknowledgements, and the headers of TLS, streams and RPC."""


class KeyCosts:
    """Call `first_copy` first."""

    def __init__(self, federation: Federation, meter: WanMeter, spokes: Sequence[str]) -> None:
        self._federation = federation
        self._meter = meter
        self._spokes = spokes

    def first_copy(self, keys: int) -> int:
        """Returns the bytes on the link until all spokes have this many keys of 32 bytes."""
        values = {f"prices/article-{number:06}": f"{number:032}" for number in range(keys)}
        shared_keys.write(self._federation.server(), values)
        self._meter.take()
        shared_keys.share(self._federation.server())
        self._await(max(values), max(values.values()), 600)
        size = self._worst()
        self._federation.sleep(SETTLE_S)
        return size

    def one_change(self) -> int:
        """Returns the bytes of all RPCs on the link, until a second after the last spoke has the change."""
        self._meter.take()
        shared_keys.write(self._federation.server(), {"prices/article-000001": "changed"})
        self._await("prices/article-000001", "changed", 5)
        self._federation.sleep(1)
        return self._worst("rpc")

    def idle(self, seconds: float) -> tuple[float, float]:
        """Returns the bytes per second for the keys, and those of all traffic on the link."""
        self._meter.take()
        with _counted() as sizes:
            self._federation.sleep(seconds)
        return max(sizes.values(), default=0) / seconds, self._worst() / seconds

    def return_after_restart(self) -> int:
        """Returns the bytes for the keys of one spoke that was off while the hub changed and restarted."""
        federation = self._federation
        site = federation.server(self._spokes[-1])
        site.power_off()
        changes = {"prices/article-000002": None, "prices/article-000003": "missed"}
        shared_keys.write(federation.server(), changes)
        federation.server().restart()
        with _counted() as sizes:
            site.power_on()
            federation.until(site.is_ready)
            self._await("prices/article-000003", "missed", 120)
        assert "prices/article-000002" not in server_of(site).store.tables.kvs
        return sizes[site.datacenter]

    def _await(self, key: str, value: str, timeout_s: float) -> None:
        def has_spread() -> bool:
            servers = (server_of(self._federation.server(name)) for name in self._spokes)
            rows = (server.store.tables.kvs.get(key) for server in servers)
            return all(row and row.value == value.encode() for row in rows)

        self._federation.until(has_spread, timeout_s)

    def _worst(self, protocol: str = "") -> int:
        usages = self._meter.take()
        return max(
            sum(size for name, size in usages[spoke].bytes.items() if name.startswith(protocol))
            for spoke in self._spokes
        )


@contextmanager
def _counted() -> Iterator[Counter[str]]:
    """Counts by datacenter the calls for keys that begin in the block. A request counts twice, since the
    response to the previous one may be missed.
    """
    sizes = Counter[str]()
    read = Primary.read

    async def count_and_read(primary: Any, method: Any, request: Any) -> Any:
        if method is not methods.KVS_SHARED_CHANGES:
            return await read(primary, method, request)
        sizes[request.site] += _ENVELOPE_BYTES + 2 * len(encode(request))
        response = await read(primary, method, request)
        sizes[request.site] += len(encode(response))
        return response

    with mock.patch.object(Primary, "read", count_and_read):
        yield sizes
