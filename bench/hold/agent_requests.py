"""Small requests that cause an agent much work: costly bodies and local checks.

Each scenario removes its registrations again, so that later requests meet the same state.
"""

import json
import time

from bench.hold.http_writes import send_all
from bench.hold.scenario import Scenario, concurrent
from bench.hold.senders import Send, Target
from bench.hold.state import NOBODY, WRITER

_REGISTER = "/v1/agent/service/register"
_CONNECTIONS = 5
_SETTLING_S = 1.0
"""How long the checks run before they are removed."""
_READS = (
    "/v1/agent/services", "/v1/agent/checks", "/v1/agent/health/service/name/web",
    "/v1/health/service/web", "/v1/catalog/service/web", "/v1/catalog/services",
)  # fmt: skip


def _small(method: str, path: str, body: object) -> Send:
    """Sends a body that is small enough to be decoded before its token is checked."""
    return concurrent(
        method, path, json.dumps(body, separators=(",", ":")).encode(), count=_CONNECTIONS
    )


def _registered(count: int, **fields: object) -> Send:
    """Registers `count` instances of `web` with the leader's agent, reads them, and removes them.

    `OWN` in a field stands for the instance's ID.
    """

    def send(target: Target) -> str:
        ids = [f"own-{number}" for number in range(count)]
        body = json.dumps({"Name": "web", "ID": "OWN", **fields})
        made = send_all(
            target, [("PUT", _REGISTER, body.replace("OWN", each).encode()) for each in ids], 1
        )
        time.sleep(_SETTLING_S)
        read = send_all(target, [("GET", path, b"") for path in _READS], 1)
        ended = send_all(
            target, [("PUT", f"/v1/agent/service/deregister/{each}", b"") for each in ids], 1
        )
        return f"{made}, then {read}, then {ended}"

    return send


AGENT_REQUESTS = (
    Scenario("agent: 21,700 empty upstreams", NOBODY,
             _small("PUT", _REGISTER, {"Proxy": {"Upstreams": [{}] * 21_700}})),
    Scenario("agent: 1,024 failing probes", WRITER,
             _registered(1, Checks=[{"HTTP": "http://localhost:1/", "Interval": "1s"}] * 1024)),
    Scenario("agent: 500 aliases that follow each other", WRITER,
             _registered(1, Checks=[{"AliasService": "OWN"}] * 500), short=True),
)  # fmt: skip
