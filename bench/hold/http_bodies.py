"""Large bodies over HTTP, from callers with and without permission."""

from bench.hold.scenario import Scenario, concurrent, repeated
from bench.hold.senders import Send
from bench.hold.state import MANAGER, NOBODY


def _checks(size: int, count: int, who: str) -> Send:
    body = repeated("Checks", {}, size, Node="large", Address="10.0.0.1")
    return concurrent("PUT", "/v1/catalog/register", body, count=count, who=who)


HTTP_BODIES = (
    Scenario("8 MB of checks", NOBODY, _checks(8_000_000, 1, NOBODY), short=True),
    Scenario("5 x 1 MB of checks", MANAGER, _checks(1_000_000, 5, MANAGER), short=True),
)
