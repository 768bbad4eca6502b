"""Reduces the intentions for one service to what each caller may do. `rbac` turns that into rules."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from copy import replace

from msgspec import Struct

from proconsul.domain.mesh.caller_sites import CallerSite
from proconsul.domain.mesh.config_entries.kinds import JWTProviderConfigEntry
from proconsul.domain.mesh.intentions.types import (
    WILDCARD,
    BySource,
    ClaimForwarding,
    Intention,
    folded,
)
from proconsul.domain.mesh.rules import Grant, allows_something, by_cluster, grant_of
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
        grants = (self.others, *self.sources.values())
        return any(map(allows_something, grants)) or any(part.admits_anybody for part in parts)

    @property
    def depends_on_paths(self) -> bool:
        """True if a permission of some caller applies to only a part of all paths."""
        grants = (self.others, *self.sources.values())
        rules = (rule.http for grant in grants if grant is not True for rule in grant or ())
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
        grants = {name: grant is True for name, grant in self.sources.items()}
        return ServiceAccess(
            _exceptions(grants, others),
            others,
            self.removed_datacenters,
            origin=self.origin,
            datacenters={name: own.without_permissions() for name, own in self.datacenters.items()},
            datacenter=self.datacenter,
        )


def access_of(
    intentions: Iterable[Intention],
    *,
    default_allows: bool,
    providers: Iterable[JWTProviderConfigEntry] = (),
) -> ServiceAccess:
    """Returns what a service's sorted intentions amount to, except for those that name a datacenter."""
    usable = {entry.name: entry for entry in providers if entry.json_web_key_set}
    by_peer = by_cluster(row for row in intentions if not row.source_datacenter)
    peers = {peer: _of_cluster(rows, default_allows, usable) for peer, rows in by_peer.items()}
    local = peers.pop("")
    return replace(local, peers=peers, other_peers=default_allows)


def with_datacenters(
    access: ServiceAccess,
    intentions: Iterable[Intention],
    here: str,
    branches: Collection[str],
    *,
    default_allows: bool,
) -> ServiceAccess:
    """Adds the branches, and the datacenters that intentions name, to the result of `access_of`."""
    ours = by_cluster(intentions)[""]
    named = {row.source_datacenter for row in ours if row.source_datacenter}
    if not (named or branches):
        return access
    usable = {entry.name: entry for entry in access.providers}

    def access_from(datacenter: str) -> ServiceAccess:
        site = CallerSite.of(datacenter, here, branches)
        own = _of_cluster(site.select(ours), site.allows_by_default(default_allows), usable)
        return replace(own, claims=access.claims)

    confined = set(branches) - {here}
    members = {*named, here} - {*confined, *access.removed_datacenters, ALL_BRANCHES}
    general = access_from("")
    group = access_from(ALL_BRANCHES)
    return replace(
        access,
        datacenters={
            name: replace(own, datacenter=name)
            for name in sorted(members)
            if (own := access_from(name)) != general
        },
        branches={name: access_from(name) if name in named else group for name in confined},
        is_in_branch=here in branches,
    )


def _of_cluster(
    intentions: Sequence[Intention],
    default_allows: bool,
    usable: Mapping[str, JWTProviderConfigEntry],
) -> ServiceAccess:
    grants = {
        name: grant_of(intention, default_allows=default_allows, providers=usable)
        for name, intention in BySource(intentions).named.items()
    }
    others = grants.pop(WILDCARD, default_allows)
    return ServiceAccess(_exceptions(grants, others), others, providers=tuple(usable.values()))


def _exceptions(grants: Mapping[str, Grant], others: Grant) -> dict[str, Grant]:
    """Returns the grants that make a difference, for their own name or for another spelling."""
    restricted = {folded(name) for name, grant in grants.items() if others and grant is not True}
    return {
        name: grant
        for name, grant in grants.items()
        if grant != others or folded(name) in restricted
    }
