"""Says how long the connections of a filter chain may stay open after the chain was replaced.

A chain holds leases, such as "web may call db". Its connections last while every later version of the
listener renews them all. The builders note leases in a chain's metadata, and `xds.retirement` enforces them.

    chain                          its connections last while
    of one caller                  it may send some request, from every datacenter from which it could
    shared by callers              that holds for all callers from this cluster or branch
    of a peer's HTTP requests      no caller of that peer has lost its access
    of a gateway for an export     the export exists
    of an ingress gateway          its route exists, and TLS stays on or off
    of a device                    its port also exists, and remains the first or a further one
    of an upstream                 it exists, and no peering with one of its targets is deleted
    in permissive mode             the mode stays on

A lease has a generation, which disconnects, removals and revocations raise. A generation that falls, as in a
restore, closes nothing. A retired chain must also have the marks of all current guards, so that no open
connection avoids a new authorizer.

A declared device's chains hold a lease on its declared host. So a new `Address` ends their connections, and a
new response of DNS does not.

See docs/design/envoy.md.
"""

from collections.abc import Iterator, Mapping
from urllib.parse import quote

from envoy.config.listener.v3.listener_components_pb2 import FilterChain
from envoy.config.listener.v3.listener_pb2 import Listener
from msgspec import Struct, json

from proconsul.mesh.envoy.admitted_callers import AdmittedCallers

ANY = "*"
"""As the last part of a name in `Leases.renewed`, it stands for all further parts."""
OTHERWISE = "|"
"""It joins two names in `Leases.held`. The second counts if `renewed` says nothing about the first."""
_CHECK = "!"
"""The prefix of the names from `checked_by`."""
_KEY = "proconsul"
_PARTS_MAX = 8


class Leases(Struct, frozen=True, omit_defaults=True):
    """`held` and `renewed` map the name of a lease to its generation. A higher one ends the earlier."""

    held: dict[str, int] = {}
    """The connections of this chain need these leases. The chain also renews them for earlier chains."""
    renewed: dict[str, int | None] = {}
    """Further leases that earlier chains may hold. None is an exception from a name with `ANY`."""
    admitted: dict[str, AdmittedCallers] = {}
    """The callers behind a lease that several of them share, by its name."""

    def __or__(self, other: Leases) -> Leases:
        return Leases(
            self.held | other.held, self.renewed | other.renewed, self.admitted | other.admitted
        )


def lease_name(*parts: str) -> str:
    """Returns the name of a lease. The parts are escaped, so none can contain another part or `ANY`."""
    return "/".join(quote(part, safe="", errors="replace") for part in parts)


def holding(*parts: str) -> Leases:
    """Returns a single lease, which lasts as long as any chain of the listener holds it."""
    return Leases({lease_name(*parts): 0})


def checked_by(*parts: str) -> Leases:
    """Returns the mark of a check, such as an authorizer. Earlier chains without it end.

    It needs no renewal, so the removal of a check closes nothing.
    """
    return Leases({_CHECK + lease_name(*parts): 0})


def checks_in(leases: Mapping[str, object]) -> set[str]:
    """Returns the names that come from `checked_by`."""
    return {name for name in leases if name.startswith(_CHECK)}


def set_leases(chain: FilterChain, leases: Leases) -> None:
    """Notes the leases in the chain. Without any, a chain holds the lease of its own name."""
    chain.metadata.filter_metadata[_KEY]["leases"] = json.encode(leases, order="sorted").decode()


def has_leases(chain: FilterChain) -> bool:
    """Returns True if `set_leases` was called for the chain."""
    return _KEY in chain.metadata.filter_metadata


def pop_leases(chain: FilterChain) -> Leases:
    """Removes the leases from the chain, and returns them. Raises ValueError if they are malformed."""
    if not has_leases(chain):
        return holding(chain.name)
    noted = chain.metadata.filter_metadata[_KEY].fields["leases"].string_value
    del chain.metadata.filter_metadata[_KEY]
    if not chain.metadata.ByteSize():
        chain.ClearField("metadata")
    return json.decode(noted, type=Leases)


def allow_earlier_inspection(listener: Listener) -> None:
    """Notes that the chains also work with the listener filters of any earlier version of the listener."""
    listener.metadata.filter_metadata[_KEY]["allows_earlier_inspection"] = True


def pop_allows_earlier_inspection(listener: Listener) -> bool:
    """Removes the note of `allow_earlier_inspection`, and returns True if there was one."""
    if is_noted := _KEY in listener.metadata.filter_metadata:
        listener.ClearField("metadata")
    return is_noted


def are_renewed(held: Mapping[str, int], renewed: Mapping[str, int | None]) -> bool:
    """Returns True if none of the leases has ended. The most specific name in `renewed` decides."""
    for name, generation in held.items():
        if name.startswith(_CHECK):
            continue
        current = next((renewed[key] for key in _keys_for(name) if key in renewed), None)
        if current is None or current > generation:
            return False
    return True


def _keys_for(lease: str) -> Iterator[str]:
    for name in lease.split(OTHERWISE, 1):
        yield name
        parts = name.split("/", _PARTS_MAX)
        yield from ("/".join((*parts[:count], ANY)) for count in range(len(parts) - 1, 0, -1))
