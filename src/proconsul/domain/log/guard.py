"""Marks the log entries and snapshots that an older build of proconsul would misread.

A decoder skips unknown fields, so such a build would continue with other data than its peers. A guard names
the capabilities that the data need, and stops a build that lacks one.

An agent's files of services and checks have guards too. A server takes a snapshot at the first use of a
guarded feature, and when it stops. Consul reads a snapshot's guard as a row of system metadata, so 1.9 and
later still restore it.

Only commands need `CONFIG_TRANSACTIONS` and `SYNCHRONISATION`, and those commands occur in ordinary
operation. A server may miss one and return as Consul. Our followers therefore name these capabilities in each
response to AppendEntries. A follower that lacks one gets a snapshot in place of the command, once the others
have committed it. A stopping server applies such commands before its last snapshot, and refuses further ones.

Keeping unknown fields in all rows would not replace capabilities and guards. An older server would still
compare rows without those fields, and so assign other indexes.
"""

from msgspec import Raw

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import NIL, GoStruct, decode, raw_bytes
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.util.errors import NewerDataError, WireError

COMMAND_CAPABILITIES = (Capability.CONFIG_TRANSACTIONS, Capability.SYNCHRONISATION)
"""The capabilities that only commands need, and no stored row. An older server that cannot apply such a
command can still load a snapshot with its effect.

Only append to this tuple: each position is a bit of Raft's features, which servers exchange."""
RAFT_FEATURES = (1 << len(COMMAND_CAPABILITIES)) - 1


class Guard(GoStruct, frozen=True, gc=False):
    """In the log, it encloses a command with its type byte. In a snapshot, it applies to all records."""

    capabilities: tuple[str, ...] = ()
    command: Raw = NIL

    def check(self, place: str = "Raft") -> Capability:
        """Returns the needed capabilities. Raises `NewerDataError` with `place` if this build lacks one."""
        if missing := sorted(set(self.capabilities) - Capability.__members__.keys()):
            raise NewerDataError(
                f"the data in {place} need {', '.join(missing)}, and this release would lose them. Run the "
                "newer release of proconsul that wrote them. To downgrade, remove those settings first, "
                "and then stop the newer release with SIGTERM"
            )
        return Capability(sum({Capability[name].value for name in self.capabilities}))


def features_needed(data: bytes) -> int:
    """Returns the bits of `RAFT_FEATURES` that the data of a log entry need."""
    if not data or data[0] != MessageType.GUARD:
        return 0
    try:
        names = decode(data[1:], Guard).capabilities
    except WireError:
        return 0  # The state machine reports it.
    return sum(1 << bit for bit, needed in enumerate(COMMAND_CAPABILITIES) if needed.name in names)


def encode_guard(needs: Capability, command: bytes = b"") -> bytes:
    """Returns the log entry for an encoded command, or without one the record for a snapshot."""
    return encode_command(MessageType.GUARD, Guard(tuple(needs.names), raw_bytes(command)))
