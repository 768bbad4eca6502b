"""Collects the model's grants for all callers of one service. `rbac` turns that into rules."""

from collections.abc import Iterable, Mapping, Sequence
from copy import replace
from functools import partial

from msgspec import Struct

from proconsul.domain.mesh.call.access import (
    Grant,
    Policy,
    allows_further_ports,
    allows_something,
    grants,
)
from proconsul.domain.mesh.config_entries.kinds import JWTProviderConfigEntry
from proconsul.domain.mesh.intentions.types import (
    ClaimForwarding,
    folded,
)
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.mesh.envoy.tls import PeerTrust


class ServiceAccess(Struct, frozen=True):
    """Who may call a service."""

    sources: Mapping[str, Grant]
    """The exceptions from `others`. A grant other than True also denies all unlisted spellings."""
    others: Grant
    removed_datacenters: tuple[str, ...] = ()
    """No service of these datacenters may call."""
    providers: tuple[JWTProviderConfigEntry, ...] = ()
    """The issuers of the tokens that the grants require."""
    peers: Mapping[str, ServiceAccess] = {}
    """The access for the services of cluster peers, by the peer's name in lower case."""
    other_peers: bool = False
    """The grant for a peer that no intention names, if the service is exported to it."""
    may_have_peers: bool = True
    """False if the servers have said that there is no peering, which saves the query for trust bundles."""
    origin: str = ""
    """If the sources belong to a peer: how their SPIFFE IDs begin."""
    gateway_datacenter: str = ""
    """If it is set, the mesh gateways of this datacenter may forward the requests of `peers`."""
    datacenters: Mapping[str, ServiceAccess] = {}
    """For the datacenters with intentions of their own, this replaces `sources` and `others`."""
    branches: Mapping[str, ServiceAccess] = {}
    """The access for each branch except ours. Only `branch_callers` reads it."""
    is_in_branch: bool = False
    """True if the service runs in a branch, so that `branches:` also means its local callers."""
    datacenter: str = ""
    """If it is set, only the services of this datacenter are meant."""
    claims: ClaimForwarding = ClaimForwarding()

    @property
    def admits_anybody(self) -> bool:
        """True if the rules allow some request."""
        forwarded = self.peers.values() if self.gateway_datacenter else ()
        parts = (*forwarded, *self.datacenters.values())
        granted = (self.others, *self.sources.values())
        return any(map(allows_something, granted)) or any(part.admits_anybody for part in parts)

    @property
    def depends_on_paths(self) -> bool:
        """True if a permission of some caller applies to only a part of all paths."""
        granted = (self.others, *self.sources.values())
        rules = (rule.http for grant in granted if grant is not True for rule in grant or ())
        parts = (*self.peers.values(), *self.datacenters.values())
        return any(http and http.named_path for http in rules) or any(
            part.depends_on_paths for part in parts
        )

    def admits(self, service: str) -> bool:
        """Returns True if `sources` and `others` allow some request of a service."""
        if service in self.sources:
            return allows_something(self.sources[service])
        restricted = (folded(name) for name, grant in self.sources.items() if grant is not True)
        return allows_something(self.others) and folded(service) not in restricted

    def only(self, services: Sequence[str]) -> ServiceAccess:
        """Returns the access that lets only these services connect, wherever they may send some request."""
        return replace(
            self,
            sources=dict.fromkeys(filter(self.admits, services), True),
            others=False,
            datacenters={
                name: own.only(services)
                for name, own in self.datacenters.items()
                if any(own.admits(service) != self.admits(service) for service in services)
            },
        )

    def of_peer(self, peer: PeerTrust) -> ServiceAccess:
        """Returns the access for the services of a peer."""
        access = self.peers.get(peer.name) or ServiceAccess({}, self.other_peers)
        return replace(access, origin=peer.origin, claims=self.claims)

    def without_permissions(self) -> ServiceAccess:
        """Returns the access for connections whose requests are not seen. Permissions then deny."""
        others = self.others is True
        granted = {name: grant is True for name, grant in self.sources.items()}
        return ServiceAccess(
            _exceptions(granted, others),
            others,
            self.removed_datacenters,
            origin=self.origin,
            datacenters={name: own.without_permissions() for name, own in self.datacenters.items()},
            datacenter=self.datacenter,
        )

    def to_further_ports(self, *, has_authorizer: bool) -> ServiceAccess:
        """Returns the access to the other ports of a device, if this is the access to its first."""
        allows = partial(allows_further_ports, has_authorizer=has_authorizer)

        def reduced(parts: Mapping[str, ServiceAccess]) -> dict[str, ServiceAccess]:
            return {
                name: part.to_further_ports(has_authorizer=has_authorizer)
                for name, part in parts.items()
            }

        others = allows(self.others)
        granted = {name: allows(grant) for name, grant in self.sources.items()}
        return replace(
            self,
            sources=_exceptions(granted, others),
            others=others,
            providers=(),
            peers=reduced(self.peers),
            other_peers=allows(self.other_peers),
            datacenters=reduced(self.datacenters),
            branches=reduced(self.branches),
        )


def access_of(
    policy: Policy, here: str, providers: Iterable[JWTProviderConfigEntry], claims: ClaimForwarding
) -> ServiceAccess:
    """Returns who may call a service in the datacenter `here`. The policy has only its intentions."""
    usable = tuple(entry for entry in providers if entry.json_web_key_set)
    policy = replace(policy, jwt_providers={entry.name for entry in usable})

    def access_from(datacenter: str = "", peer: str = "") -> ServiceAccess:
        found = grants(policy, peer=peer, origin=datacenter, called=here)
        sources = _exceptions(found.sources, found.others)
        return ServiceAccess(sources, found.others, providers=usable, claims=claims)

    named = {row.source_datacenter for row in policy.by_peer[""] if row.source_datacenter}
    confined = set(policy.branches) - {here}
    # Only these can differ from a full member that no intention names.
    members = (
        {*named, here} - {*confined, *policy.removed_datacenters, ALL_BRANCHES} if named else ()
    )
    general = access_from()
    any_branch = access_from(ALL_BRANCHES) if confined else general
    return replace(
        general,
        removed_datacenters=tuple(policy.removed_datacenters),
        peers={peer: access_from(peer=peer) for peer in policy.by_peer if peer},
        other_peers=policy.default_allows,
        datacenters={
            name: replace(own, datacenter=name)
            for name in sorted(members)
            if (own := access_from(name)) != general
        },
        branches={name: access_from(name) if name in named else any_branch for name in confined},
        is_in_branch=here in policy.branches,
    )


def _exceptions(granted: Mapping[str, Grant], others: Grant) -> dict[str, Grant]:
    """Returns the grants that make a difference, for their own name or for another spelling."""
    restricted = {folded(name) for name, grant in granted.items() if others and grant is not True}
    return {
        name: grant
        for name, grant in granted.items()
        if grant != others or folded(name) in restricted
    }
