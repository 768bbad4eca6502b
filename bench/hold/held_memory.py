"""Many requests in parallel, each of which needs far more memory than it has bytes. See the column `+MB`."""

from collections.abc import Callable

from bench.hold.cluster import RPC_PORT
from bench.hold.rpc_calls import call, frame
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, flood
from bench.hold.state import NOBODY, READER

_MULTIPLEX = b"\x04"
_DATA = 0
_WINDOW = 1
_SYN = 1
_CONNECTIONS = 4
_STREAMS = 250


def _on_streams(make: Callable[[Target, int], bytes]) -> Send:
    """Sends the calls that `make` returns for each number, each on its own stream, and never reads."""

    def send(target: Target) -> str:
        def connection(first: int) -> bytes:
            calls = (make(target, first + number) for number in range(_STREAMS))
            return _MULTIPLEX + b"".join(
                frame(_WINDOW, _SYN, 2 * n + 1, 0) + frame(_DATA, 0, 2 * n + 1, len(data), data)
                for n, data in enumerate(calls)
            )

        payloads = [connection(number * _STREAMS) for number in range(_CONNECTIONS)]
        return flood(target, payloads, RPC_PORT, seconds=10)

    return send


def _empty_structs(_target: Target, _number: int) -> bytes:
    proxy = {"Config": {str(number): [{}] * 8000 for number in range(9)}, "Upstreams": [{}] * 8000}
    return call("Catalog.Register", Checks=[{}] * 8000, Service={"Proxy": proxy})


def _own_response(method: str) -> Callable[[Target, int], bytes]:
    """No two callers can share the response, because their filters differ."""

    def make(target: Target, number: int) -> bytes:
        token = target.token(READER)
        return call(method, token=token, ServiceName="web", Filter=f'Node != "{number}"')

    return make


HELD_MEMORY = (
    Scenario("memory: 1,000 calls with 88,000 empty maps", NOBODY, _on_streams(_empty_structs), flood=True),
    Scenario("memory: 1,000 different dumps of all nodes", READER,
             _on_streams(_own_response("Internal.NodeDump")), flood=True),
)  # fmt: skip
