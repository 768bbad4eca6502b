"""Chooses the token with which the inputs of a proxy are read, so that a denial always reaches it.

The first row that works applies:

    reader                          the proxy gets
    the token of its registration   everything, or only intentions and anchors if Envoy's token is refused
    Envoy's token                   everything
    the agent or server itself      only intentions and anchors (`envoy.inbound_only`)
    none                            after `OWN_GRACE_S`, no inbound listener, so it admits nobody

A restore or a rotation can remove a token by accident, which is why allowed calls go on in the third row.

A new stream is admitted for the third row only with the secret of the registration. Any other Envoy with a
refused token is told to remove its inbound listeners, in a response that only repeats names from its request.
An outage of the servers is no refusal.
"""

import asyncio
import logging

from proconsul.mesh.envoy.tls import Leaf
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.queries import OWN_READER

log = logging.getLogger("proconsul.proxycfg")

REGISTERED_RETRY_S = 300.0
"""A refused token is tried again from time to time, since it may only have been replicated late."""
ENVOY_RETRY_S = 35.0
"""It exceeds the default time for which a client agent caches a token."""
OWN_GRACE_S = 10.0
"""How long a proxy keeps its rules without any reader. After a restore has removed the tokens of a newer
machine, its agent needs a few seconds to claim them again."""


def leaf_of(service: str, inputs: ProxyInputs) -> Leaf | None:
    """Returns the certificate with which a proxy accepts calls. It is empty if the proxy must get none."""
    if inputs.withholds_leaves:
        return Leaf(service, "", "")
    return inputs.get_section(f"the certificate of {service}", fetch.leaf, service, ())


class ReadingToken:
    """Chooses the reader for one xDS stream, and remembers which tokens were refused."""

    def __init__(self, proxy_id: str, envoy_token: str) -> None:
        self._proxy_id = proxy_id
        self._envoy_token = envoy_token
        self._clock = asyncio.get_running_loop().time
        self._retry_at: dict[str, float] = {}
        self._unread_since: float | None = None

    def is_in_grace(self, *, is_unread: bool) -> bool:
        """Notes whether all readers were refused. Returns True for the first `OWN_GRACE_S` of that state."""
        if not is_unread:
            self._unread_since = None
            return False
        if self._unread_since is None:
            self._unread_since = self._clock()
        return self._clock() - self._unread_since < OWN_GRACE_S

    def choose(self, registered: str, *, is_envoy_refused: bool = False) -> str:
        """Returns the first token that is not known to be refused, or else `OWN_READER`."""
        for token in (registered, self._envoy_token):
            is_refused = is_envoy_refused and token == self._envoy_token
            if not is_refused and self._clock() >= self._retry_at.get(token, 0.0):
                return token
        return OWN_READER

    def refuse(self, token: str, *, may_fall_back: bool = False) -> bool:
        """Notes that the servers refuse a token. Returns True if `choose` now has another reader.

        Envoy's token is the last one unless the proxy `may_fall_back` on `OWN_READER`.
        """
        is_envoys = token == self._envoy_token
        if token == OWN_READER or (is_envoys and not may_fall_back):
            return False
        if not is_envoys:
            log.warning(
                "the token with which proxy %s was registered is refused, so that of its Envoy is used: "
                "register the proxy with a valid token",
                self._proxy_id,
            )
        self._retry_at[token] = self._clock() + (ENVOY_RETRY_S if is_envoys else REGISTERED_RETRY_S)
        return True
