"""Makes a snapshot due after a rotation, because earlier ones lack the new keys.

See docs/design/certificates.md.
"""

from contextlib import suppress

from msgspec import Struct

from proconsul.domain.enrolment.agent_ca import AGENT_CA, Phase
from proconsul.domain.errors import DomainError
from proconsul.domain.operator.scheduled_snapshots import ROOTS_RECORD
from proconsul.domain.system_metadata import Record
from proconsul.state.store import Store


class SavedRoots(Struct, frozen=True):
    """The IDs of the roots under which a datacenter signs. An ID is empty if it is not known."""

    mesh: str = ""
    agents: str = ""

    @classmethod
    def in_use(cls, store: Store) -> SavedRoots:
        """Returns the present roots. The agents' root counts only once its rotation has ended."""
        mesh = store.connect.active_root().value
        state = store.metadata.get(AGENT_CA).value
        roots = state.trust.roots if state and state.trust.phase is Phase.STABLE else ()
        return cls(mesh.id if mesh else "", roots[-1].key_id if roots else "")

    @classmethod
    def stored(cls, store: Store) -> SavedRoots:
        """Returns the roots of the last snapshot."""
        with suppress(DomainError):
            return store.metadata.get(SAVED_ROOTS).value or cls()
        return cls()

    def completed(self, other: SavedRoots) -> SavedRoots:
        """Returns these IDs, and those of `other` where they are not known."""
        return SavedRoots(self.mesh or other.mesh, self.agents or other.agents)

    def were_replaced(self, present: SavedRoots) -> bool:
        """Returns True if an ID is known on both sides, and differs.

        So the creation of a first root is no rotation. Neither is an upgrade, before which no ID was stored.
        """
        pairs = (self.mesh, present.mesh), (self.agents, present.agents)
        return any(old and new and old != new for old, new in pairs)


SAVED_ROOTS = Record(ROOTS_RECORD, SavedRoots, is_portable=True)
