"""Notes in a listener which services its filter chains call, so that a revocation can end those calls.

The services are no leases of a chain, because routes and failover targets change while the chain stays. An
HTTP connection even reaches services that were added after it was opened. So `xds.retirement` remembers all
that a chain has called since its connections were last closed.

See docs/design/envoy.md.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from copy import replace

from envoy.config.listener.v3.listener_pb2 import Listener
from msgspec import Struct, json

from proconsul.domain.mesh.ca.anchors import Cutoffs
from proconsul.domain.mesh.ca.called import CalledCutoffs, Callee, is_cut
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.resources import LISTENER, XdsResource, encode

ALL_CHAINS = ""
_KEY = "proconsul.callees"


class ListenerCallees(Struct, frozen=True, omit_defaults=True):
    """The services that one version of a listener calls, and the counts of cutoffs at that time."""

    by_chain: dict[str, frozenset[Callee]] = {}
    """By the name of a chain, or `ALL_CHAINS`."""
    cutoffs: dict[str, CalledCutoffs] = {}

    def cut_chains(self, later: ListenerCallees) -> set[str]:
        """Returns the keys of `by_chain` whose connections the later version ends."""
        return {
            name
            for name, callees in self.by_chain.items()
            if any(is_cut(callee, self.cutoffs, later.cutoffs) for callee in callees)
        }

    def including(self, earlier: ListenerCallees, chains: Collection[str]) -> ListenerCallees:
        """Returns the services that `chains` may have connections to, and only their datacenters' counts."""
        by_chain = dict(self.by_chain)
        for name in earlier.by_chain.keys() & chains:
            by_chain[name] = earlier.by_chain[name] | by_chain.get(name, frozenset())
        called = {datacenter for callees in by_chain.values() for datacenter, _ in callees}
        return ListenerCallees(
            by_chain, {name: self.cutoffs[name] for name in called & self.cutoffs.keys()}
        )

    def encoded(self) -> bytes:
        return json.encode(self, order="sorted")


@contextmanager
def calling(
    assembly: Assembly, by_chain: dict[str, frozenset[Callee]], cutoffs: Cutoffs
) -> Iterator[None]:
    """Notes the services in the listeners that the block adds."""
    start = len(assembly.resources)
    yield
    note = Listener()
    callees = ListenerCallees(by_chain, cutoffs.called or {})
    note.metadata.filter_metadata[_KEY]["callees"] = callees.encoded().decode()
    assembly.resources[start:] = [
        _with_note(row, encode(note)) if row.type_url == LISTENER else row
        for row in assembly.resources[start:]
    ]


def _with_note(listener: XdsResource, note: bytes) -> XdsResource:
    """Protobuf merges messages that are concatenated, so the listener is not built again."""
    fallback = listener.fallback and _with_note(listener.fallback, note)
    return replace(listener.with_body(listener.body + note), fallback=fallback)


def pop_callees(listener: Listener) -> ListenerCallees:
    """Removes the note of `calling`, and returns it. Raises ValueError if it is malformed."""
    if _KEY not in listener.metadata.filter_metadata:
        return ListenerCallees()
    noted = listener.metadata.filter_metadata[_KEY].fields["callees"].string_value
    _remove_note(listener)
    return json.decode(noted, type=ListenerCallees)


def _remove_note(listener: Listener) -> None:
    listener.metadata.filter_metadata.pop(_KEY, None)
    if not listener.metadata.ByteSize():
        listener.ClearField("metadata")


def without_callees(body: bytes) -> bytes:
    """Returns an encoded listener without the note, whose changes would close all its connections."""
    if _KEY.encode() not in body:
        return body
    listener = Listener.FromString(body)
    _remove_note(listener)
    return encode(listener)
