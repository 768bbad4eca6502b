"""What two running copies of one machine tell each other. Consul has nothing like it.

See docs/design/gossip.md.
"""

from typing import override

from proconsul.domain.base import GoStruct
from proconsul.util.address import host_port


class AgentAddress(GoStruct, frozen=True):
    """Where an agent listens. A port is 0 if the agent has none, or if it is not to be used."""

    host: str
    gossip_port: int = 0
    rpc_port: int = 0

    @override
    def __str__(self) -> str:
        return host_port((self.host, self.gossip_port or self.rpc_port))


class IdentityClaim(GoStruct, frozen=True):
    """A process says that it runs as this node."""

    node: str
    node_id: str
    address: AgentAddress
    run_id: str
    """Random for each start."""
    generation: int = 0
    """A running server's generation. It ranks first, because all servers follow a recovery."""
    serving_s: int = 0
    """The seconds since the process was first ready, rounded up; 0 if it never was."""
    running_s: int = 0
    """The seconds since it passed the check at its start, rounded up; 0 until then."""
    seen: tuple[str, ...] = ()
    """The run IDs of copies. This claim was made after they had started."""
    is_fenced: bool = False

    @property
    def seniority(self) -> tuple[int, int, int, str]:
        """The rank among copies. It never decreases during a run, and differs between runs."""
        return self.generation, self.serving_s, self.running_s, self.run_id


class SignedClaim(GoStruct, frozen=True):
    """An encoded `IdentityClaim`, with its HMAC-SHA256 under a secret on the machine's disk."""

    body: bytes
    mac: bytes
