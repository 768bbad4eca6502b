"""The messages with which `reset` retires a machine. Its own key authorises that, so it needs no token."""

from proconsul.domain.base import GoStruct
from proconsul.domain.options import WriteRequest


class RetireRequest(WriteRequest, frozen=True):
    """Asks the leader to end the access of the machine whose key has signed the options."""

    datacenter: str = ""
    dry_run: bool = False
    force: bool = False
    """True if the machine goes even if its datacenter needs it."""
    may_be_last: bool = False
    """True if the sender already knows that it is the last server, and has checked who needs that."""
    may_be_copy: bool = False
    """True if its address is new, so that an original may be switched off. It then gives up only its vote."""
    certificate: str = ""
    signature: str = ""
    address: str = ""
    """The gossip address of the agent that passes the request on. A copied machine has another one."""


class RetirementResult(GoStruct, frozen=True):
    """The leader's decision. If there is a `refusal`, nothing was changed."""

    refusal: str = ""
    is_retired: bool = False
    is_copy: bool = False
    """True if another machine runs with this identity. It is refused even with `force`."""
