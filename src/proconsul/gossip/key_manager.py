"""Changes the gossip keys of a whole pool, like Serf's `keymanager.go`.

Each operation is a query to all members, including this node. `gossip.core.serf.internal` answers it, and
this module counts the responses.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Set

from msgspec import Struct, field

from proconsul.gossip.core.serf import QueryParams, SerfError
from proconsul.gossip.core.serf.internal import PREFIX
from proconsul.util import gobase64
from proconsul.util.errors import WireError
from proconsul.wire import serf as wire
from proconsul.wire.serf_decode import decode_key_response
lazy from proconsul.gossip.pool import GossipPool

log = logging.getLogger("proconsul.serf")

OPERATIONS = {
    "list": "list-keys",
    "install": "install-key",
    "use": "use-key",
    "remove": "remove-key",
}
"""Consul's names of the operations, and Serf's."""


class KeyOutcome(Struct):
    """The responses of one pool's members. Keys are base64."""

    messages: dict[str, str] = field(default_factory=dict)
    """Why a member refused, or its warning, by member."""
    keys: Counter[str] = field(default_factory=Counter)
    """How many members have each key. Only filled by `list`."""
    primary_keys: Counter[str] = field(default_factory=Counter)
    nodes: int = 0
    error: str = ""
    """Empty if all members answered and none refused."""


class KeyManager:
    """Changes the keys of one pool, one operation at a time."""

    def __init__(self, pool: GossipPool) -> None:
        self._pool = pool
        self._lock = asyncio.Lock()

    async def operate(
        self, operation: str, key: str, relay_factor: int, absent: Set[str] = frozenset()
    ) -> KeyOutcome:
        """Runs one of `OPERATIONS` on all members. `key` is base64, and empty for `list`.

        The members in `absent` are not counted, although gossip still takes them for alive.
        """
        async with self._lock:
            return await self._query(PREFIX + OPERATIONS[operation], key, relay_factor, absent)

    async def _query(self, query: str, key: str, relay_factor: int, absent: Set[str]) -> KeyOutcome:
        outcome = KeyOutcome()
        try:
            raw = gobase64.decode(key)
        except ValueError as error:
            outcome.error = str(error)
            return outcome
        nodes = self._pool.alive_count() - len(absent)
        try:
            result = await self._pool.query(
                query,
                wire.encode_key_request(raw),
                QueryParams(relay_factor=relay_factor),
                enough=nodes,
            )
        except SerfError as error:
            outcome.error = str(error)
            return outcome
        outcome.nodes = nodes
        responses = {name: data for name, data in result.responses.items() if name not in absent}
        failed = sum(_count(outcome, name, data) for name, data in responses.items())
        if failed:
            outcome.error = f"{failed}/{nodes} nodes reported failure"
        elif len(responses) != nodes:
            outcome.error = f"{len(responses)}/{nodes} nodes reported success"
        return outcome


def _count(outcome: KeyOutcome, name: str, data: bytes) -> bool:
    """Counts one member's response. Returns True if the member reported a failure."""
    try:
        response = decode_key_response(data)
    except WireError as error:
        outcome.messages[name] = f"Failed to decode key query response: {error}"
        return True
    if not response.result or response.message:
        outcome.messages[name] = response.message
    if response.result and response.message:
        log.warning("%s: %s", name, response.message)
    outcome.keys.update(response.keys)
    outcome.primary_keys[response.primary_key] += 1
    return not response.result
