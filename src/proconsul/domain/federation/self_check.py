"""The query by which a leader asks its agents whether their credentials work. Consul has nothing like it.

It travels by gossip, because clients accept no RPC, and because an agent that is locked out of RPC has to
respond, too. Responses are therefore not authenticated, and only `federation status` uses them.
"""

from msgspec import Struct

QUERY = "proconsul:self-check"
SELF_CHECK_S = 1.2
"""An agent responds within this time."""
TOO_SLOW = f"no response in {SELF_CHECK_S} s, so it or the servers may be overloaded"
"""The `rpc_error` of a check that timed out. Leaders compare it, so all releases need the same string."""

# Serf allows 1024 bytes for a response.
ERROR_CHARS_MAX = 200
PROXIES_MAX = 3
ID_CHARS_MAX = 64
CONFIG_FAULT_CHARS_MAX = 300


class SelfCheck(Struct, frozen=True):
    """An agent's response. Everything works if all fields but the clock are empty."""

    unix_s: float
    certificate: str = ""
    """The `Validity.fault` of its own certificate."""
    rpc_error: str = ""
    """Why no server accepts a new connection."""
    bad_tokens: tuple[str, ...] = ()
    """The kinds of its tokens that are unknown, or lack the permissions for their purpose."""
    bad_leaves: int = 0
    """How many certificates that its proxies use are not valid."""
    stale_proxies: tuple[str, ...] = ()
    """The IDs of some proxies whose token no longer works. They get no new certificates."""
    config_fault: str = ""
    """Why it runs with the copy of the operator's files (see `config.last_good`)."""
