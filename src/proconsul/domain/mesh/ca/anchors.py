"""What our proxies trust, and which open connections they end. Consul has only the roots.

The exclusions are a deny-list, so a certificate that names nobody passes. Making all intermediates anchors
instead would require every renewal to reach every proxy first. RBAC on the issuer would let a refused TCP
caller hear the greeting, and only the called side would check.

After the removal of a full member, gateways close connections 2 s later, in which the sidecars get the
anchors. A running datacenter that joins later, or is confined, closes the connections for earlier events
once. The built-in proxy closes all its inbound connections whenever a sidecar would close any.

`authorize` recognises a revoked machine or a removed person by `ClientCertSerial`, except with Vault. It
recognises no forged leaf.

See docs/design/envoy.md.
"""

import hashlib
from collections.abc import Sequence
from typing import Annotated

from msgspec import UNSET, Struct, UnsetType, field

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.mesh.ca.called import CalledCutoffs
from proconsul.domain.mesh.ca.personal_identities import (
    PersonalIdentities,
)
from proconsul.domain.mesh.ca.types import IndexedCARoots
from proconsul.domain.mesh.intentions.types import WILDCARD, folded
from proconsul.domain.options import QueryMeta
from proconsul.domain.system_metadata import Record

GATEWAY_NAME = "/gateway"
"""Stands for the leaf of a mesh gateway among the names of services."""
GATEWAY_NAMES = frozenset({GATEWAY_NAME, WILDCARD})
"""A machine with one of these certified names may have had that leaf."""
_TAG_DIGITS = 16
_GRANT_DIGITS = 8
_COUNTER_DIGITS = 8
_PERSONAL_BIT = 1 << 4 * _COUNTER_DIGITS - 1
"""The highest bit of a serial number's counter is set if the leaf is a person's."""
PERSON_SUFFIX = "@people.invalid"


def holder_domain(holder: str) -> str:
    """Returns the domain of the markers of one incarnation of a datacenter.

    It is a hash, because Envoy refuses all markers if one constraint is not a strict host name.
    """
    return f"{_tag(holder)}.invalid"


def machine_marker(holder: str, enrolment_id: str) -> str:
    """Returns the email address by which a leaf names the machine that has requested it."""
    return f"{_tag(f'{holder}/{enrolment_id}')}@{holder_domain(holder)}"


def grant_marker(machine: str, service: str, withdrawals: int) -> str:
    """Returns the address by which a leaf names one service on the machine with the marker `machine`.

    `withdrawals` counts the earlier withdrawals of that name, so a new grant revives no leaf.
    """
    return machine.replace("@", f"{_tag(f'{service}/{withdrawals}')[:_GRANT_DIGITS]}@")


def role_marker(machine: str, role: str) -> str:
    """Returns the `grant_marker` for the token of a role. The count -1 sets it apart from any service."""
    return grant_marker(machine, role, -1)


def person_tag(name: str) -> str:
    """Returns the hash that stands for a person in the anchors, which are public."""
    return _tag(f"person/{name}")


def _tag(name: str) -> str:
    return hashlib.sha256(name.encode(errors="replace")).hexdigest()[:_TAG_DIGITS]


def marked_serial(markers: Sequence[str], counter: int) -> int:
    """Returns a serial number that contains the first marker. Native applications report nothing else.

    A person's marker comes last, and its first digits replace those of the grant. There is no space for
    both, and her own token would get a new leaf after a withdrawal anyway.
    """
    tags = markers[0].partition("@")[0].ljust(_TAG_DIGITS + _GRANT_DIGITS, "0")
    counter %= _PERSONAL_BIT
    if markers[-1].endswith(PERSON_SUFFIX):
        tags = tags[:_TAG_DIGITS] + markers[-1][:_GRANT_DIGITS]
        counter |= _PERSONAL_BIT
    return int(tags, 16) << 4 * _COUNTER_DIGITS | counter


def serial_tags(serial: str) -> tuple[str, ...]:
    """Returns the prefixes of the markers in a serial number (hex), or ().

    The first is the machine's, and the second is the grant's or the person's.
    """
    digits = serial.replace(":", "").lower().lstrip("0")
    tags = digits[:-_COUNTER_DIGITS]
    if not _GRANT_DIGITS < len(tags) <= _TAG_DIGITS + _GRANT_DIGITS:
        return ()
    tags = tags.zfill(_TAG_DIGITS + _GRANT_DIGITS)
    # The caller's string need not be hexadecimal, so it is not parsed.
    is_personal = digits[-_COUNTER_DIGITS:] >= f"{_PERSONAL_BIT:x}"
    return f"{tags[:_TAG_DIGITS]}@", tags[_TAG_DIGITS:] if is_personal else f"{tags}@"


class TrustAnchor(GoStruct, frozen=True, order=True):
    """A root or an intermediate (PEM) whose key is trusted."""

    certificate: str
    signs_only_leaves: bool = False


class AnchorSet(GoStruct, frozen=True):
    """Anchors, and the certificates under them that are refused."""

    anchors: tuple[TrustAnchor, ...] = ()
    excluded_holders: tuple[str, ...] = ()
    """Incarnations of datacenters, as `Roles.holder` names them."""
    excluded_markers: tuple[str, ...] = ()


class Cutoffs(GoStruct, frozen=True):
    """Counts the events that end open connections. Only a rise of a count has an effect."""

    datacenters: int = 0
    """Removals and confinements of full members, which can forge any name."""
    at_gateways: bool = False
    """True if other datacenters call through mesh gateways, which then end their connections alone."""
    services: dict[str, int] = field(default_factory=dict)
    """The revoked machines that had a leaf of each service, and its withdrawals, by folded name or `*`."""
    branches: dict[str, int] = field(default_factory=dict)
    """The removals, revoked machines and withdrawals of each other branch."""
    tunnels: Annotated[dict[str, int] | UnsetType, Capability.REACHABILITY] = UNSET
    """Like `branches`, without events that cannot concern a tunnel. A branch stores none."""
    identities: Annotated[dict[str, dict[str, int]] | UnsetType, Capability.PERSON_EXPIRY] = UNSET
    """Like `services`, for the callers from each other branch. It counts the people who have expired."""
    called: Annotated[dict[str, CalledCutoffs] | UnsetType, Capability.CALLED_CUTOFFS] = UNSET
    """The counts for the connections to each datacenter. All other fields concern callers."""

    @property
    def _of_everybody(self) -> int:
        return 0 if self.at_gateways else self.datacenters

    def of_source(self, service: str) -> int:
        """Returns the count for the connections of one calling service."""
        named = sum(self.services.get(name, 0) for name in {WILDCARD, folded(service)})
        return self._of_everybody + named

    def of_any_source(self) -> int:
        """Returns the count for connections that may be of any service."""
        return self._of_everybody + sum(self.services.values())

    def of_branch(self, datacenter: str) -> Cutoffs:
        """Returns the counts for the callers from a branch."""
        named = (self.identities or {}).get(datacenter, {})
        return Cutoffs(services={**named, WILDCARD: self.branches.get(datacenter, 0)})


class RemovedPerson(GoStruct, frozen=True):
    """The removals of one person. Each ends the tokens that were created until then, and their leaves.

    A leaf's marker has the time of the last removal before its token was created, or 0. With removals at
    100 and 200, the markers for 0 and 100 are excluded, and a token from 250 gets the marker for 200. A site
    that has not heard of the second removal gives that token the marker for 100, which fails safely.
    """

    tag: str
    times_ns: tuple[int, ...] = ()
    """In ascending order, by the primary's clock. It is empty for a person who was never removed."""
    closed_ns: int = 0
    """The time of the last removal that closes connections, or 0."""
    has_expired: Annotated[bool, Capability.PERSON_EXPIRY] = False
    """True if that removal is due to an expiry, which must not close the connections of all identities."""

    @property
    def latest_ns(self) -> int:
        return max(self.times_ns, default=0)

    @property
    def marker(self) -> str:
        """The marker for the tokens that were created after all removals."""
        return self._marker(self.latest_ns)

    @property
    def excluded_markers(self) -> list[str]:
        return [self._marker(since_ns) for since_ns in (0, *self.times_ns)[:-1]]

    def _marker(self, since_ns: int) -> str:
        return _tag(f"{self.tag}/{since_ns}") + PERSON_SUFFIX


class MeshAnchors(QueryMeta, frozen=True):
    """The response of `ConnectCA.Anchors`. `trust_domain` is empty until the datacenter has a CA."""

    trust_domain: str = ""
    other_domains: tuple[str, ...] = ()
    federation: AnchorSet = AnchorSet()
    own: AnchorSet = AnchorSet()
    """Only a branch has these."""
    branches: dict[str, AnchorSet] = field(default_factory=dict)
    """All other branches. One that has not published its roots yet has no anchors."""
    cutoffs: Cutoffs = Cutoffs()
    people: Annotated[tuple[RemovedPerson, ...] | UnsetType, Capability.PEOPLE] = UNSET
    """The people who were removed last. Only signers read it, since the sets exclude their markers."""
    personal: Annotated[PersonalIdentities | UnsetType, Capability.PERSONAL_IDENTITIES] = UNSET
    """The row of the membership record, for branches and the built-in proxy."""

    def removals_of(self, name: str) -> RemovedPerson:
        """Returns the removals of a person, of which there may be none."""
        tag = person_tag(name)
        return next((row for row in self.people or () if row.tag == tag), RemovedPerson(tag))

    @property
    def local_markers(self) -> tuple[str, ...]:
        """The excluded markers of this datacenter and of all full members."""
        return *self.federation.excluded_markers, *self.own.excluded_markers

    @classmethod
    def of_roots(cls, roots: IndexedCARoots) -> MeshAnchors:
        """Returns the roots as anchors without any exclusions."""
        anchors = sorted(TrustAnchor(f"{root.root_cert.strip()}\n") for root in roots.roots or ())
        return cls(
            trust_domain=roots.trust_domain,
            other_domains=tuple(sorted(roots.trust_domains - {roots.trust_domain})),
            federation=AnchorSet(tuple(anchors)),
        )


class SuspectRoots(Struct, frozen=True):
    """The roots that existed when a full member was expelled, and the signers that replace them."""

    holders: tuple[str, ...] = ()
    """The expelled datacenters that are accounted for."""
    settled: tuple[str, ...] = ()
    """The former primaries among them whose roots are replaced."""
    is_key_exposed: dict[str, bool] = {}
    """By the ID of each suspect root: True if an expelled datacenter may have its key."""
    signers: dict[str, dict[str, tuple[TrustAnchor, ...]]] = {}
    """By the ID of each replaced root, and then by holder: the signers of the remaining datacenters."""


SUSPECT_ROOTS = Record("suspect-roots", SuspectRoots)
FEDERATION_ANCHORS = Record("federation-anchors", MeshAnchors)
"""A branch's copy of the primary's anchors."""
CERTIFIED_NAMES = Record("certified-names", tuple[str, ...])
"""By enrolment ID: the folded names of the services for which this datacenter has given a machine leaves."""
