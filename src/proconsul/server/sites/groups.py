"""Decides whether a name stands for a group of datacenters, where it may be used, and what it covers.

`federation.groups` serves the reads of a group.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import TYPE_CHECKING, Any

from proconsul.domain.acl import requests as acl
from proconsul.domain.acl.types import ACLRole, ACLToken
from proconsul.domain.catalog.types import NodeService, RegisterRequest
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.roles import ROLES
from proconsul.domain.kv.txn import TxnRequest
from proconsul.domain.mesh.called_sites import enforced_in, with_coverage
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.datacenter_group import USE_FAILOVER, not_a_datacenter
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.intentions.rivals import as_ordinary
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.domain.queries.types import PreparedQueryRequest
from proconsul.state.watch import QueryResult
from proconsul.util.listing import some_names

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext

ROSTER_S = 1.0
"""How long the list of datacenters is reused, unless the membership record changes."""


class GroupNames:
    """The groups of one server.

    If a datacenter takes the name of a group, reads go to the datacenter. Intentions for the group keep
    applying to its members, and to no other datacenter.
    """

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self.other_datacenters: Callable[[], Set[str]] = set
        """Returns the other datacenters that have joined and were not removed. `app` supplies it."""
        self.is_invited: Callable[[str], bool] = lambda _name: False
        """Returns True while an invitation to a datacenter of this name is open. `app` supplies it."""
        self._roster: frozenset[str] = frozenset()
        self._record: object = None
        self._expires_at = 0.0

    def datacenters(self) -> frozenset[str]:
        """Returns all datacenters, including this one. It is the same object until the names change."""
        now = asyncio.get_running_loop().time()
        record = self._context.membership.current
        if record is not self._record or now >= self._expires_at:
            self._record = record
            self._expires_at = now + ROSTER_S
            names = frozenset({*self.other_datacenters(), self._context.datacenter})
            self._roster = self._roster if names == self._roster else names
        return self._roster

    def find(self, name: str) -> c.DatacenterGroupConfigEntry | None:
        """Returns the group that has exactly this name, unless a datacenter has it too."""
        entry = self._context.store.config_entries.group(name)
        return None if entry is None or name in self.datacenters() else entry

    def covered(self, intentions: list[Intention]) -> list[Intention]:
        """Returns the intentions with the datacenters that their scopes cover now."""
        if not any(row.is_scoped for row in intentions):
            return intentions
        return with_coverage(intentions, self._context.store.config_entries.group, self.sites())

    def sites(self) -> dict[str, bool]:
        """Returns the datacenters that have joined, with True for a branch."""
        roles = self._context.membership.roles
        joined = {*self._context.store.tables.federation_states, *roles.branches} - roles.removed
        return {name: roles.is_branch(name) for name in joined | self.datacenters()}

    def enforced_here(self, intentions: list[Intention]) -> list[Intention]:
        """Returns the ordinary intentions that decide the calls to this datacenter."""
        if not any(row.is_scoped for row in intentions):
            return intentions
        here = self._context.datacenter
        find_group = self._context.store.config_entries.group
        rows = with_coverage(intentions, find_group, {here: self._context.is_branch})
        return list(map(as_ordinary, enforced_in(rows, here)))

    def resolve(
        self, found: QueryResult[list[Intention]], *, keeps_scopes: bool = False
    ) -> QueryResult[list[Intention]]:
        """Returns `enforced_here` of a result, or `covered`, with a watch that includes the groups."""
        index, intentions, watch = found
        store = self._context.store
        if names := {row.destination_group for row in intentions if row.destination_group}:
            results: list[QueryResult[Any]] = [
                store.config_entries.read(
                    lambda find: [find(c.DATACENTER_GROUP, name) for name in names]
                ),
                store.metadata.get(ROLES),
            ]
            if keeps_scopes:  # A datacenter that joins becomes a member of `*`.
                results.append(store.federation.all())
            index = max(index, *(result.index for result in results))
            watch = watch.merged(*(result.watch for result in results))
        resolve = self.covered if keeps_scopes else self.enforced_here
        return QueryResult(index, resolve(intentions), watch)

    def stored(self) -> list[c.DatacenterGroupConfigEntry]:
        """Returns all entries, including those whose name a datacenter has taken."""
        return self._context.store.config_entries.all_of_type(c.DatacenterGroupConfigEntry).value

    def refuse_in_request(self, request: Any) -> None:
        """Raises `NoPathToDatacenterError` if the body of a request has a group in place of a datacenter."""
        if (lister := _LISTERS.get(type(request))) is not None:
            names, remedy = lister
            for name in names(request):
                if name and self.find(name):
                    raise not_a_datacenter(name, remedy)

    def changing(self, entries: Iterable[c.ConfigEntry]) -> AbstractAsyncContextManager[None]:
        """Returns the lock for a write of these entries, if one is a group or names one. Take it last."""
        is_concerned = any(
            entry.KIND == c.DATACENTER_GROUP or _groups_in(entry) for entry in entries
        )
        return self._context.exclusively(c.DATACENTER_GROUP) if is_concerned else nullcontext()

    def check_entries(self, changed: Mapping[tuple[str, str], c.ConfigEntry | None]) -> None:
        """Raises `DomainError` if a name would stand for both a group and a datacenter after these changes.

        It also refuses an intention whose group would be missing. The keys are those of
        `entry_key`, and None deletes an entry.
        """
        stored = self._context.store.tables.config_entries
        for key, entry in changed.items():
            if key[0] == c.DATACENTER_GROUP and entry is None:
                _require_unnamed(key[1], {**stored, **changed}.values())
            if entry is None:
                continue
            for name in sorted(_groups_in(entry)):
                group = entry_key(c.DATACENTER_GROUP, name)
                if changed.get(group, stored.get(group)) is None:
                    raise self._no_group(name, entry.name)
            for name in entry.named_datacenters():
                group = entry_key(c.DATACENTER_GROUP, name)
                if changed.get(group, stored.get(group)) and name not in self.datacenters():
                    raise DomainError(
                        f"{entry.kind}/{entry.name} names {name}, which is a group of datacenters."
                        " Name its members instead. Only the destination of an intention can be a"
                        f" group, as group:{name}/SERVICE"
                    )
            if entry.KIND == c.DATACENTER_GROUP and key not in stored:
                self._require_unused(entry.name, {**stored, **changed}.values())

    def _no_group(self, name: str, service: str) -> DomainError:
        if name in self.datacenters():
            return DomainError(f"{name} is a datacenter, and no group: write dc:{name}/{service}")
        return DomainError(f"there is no group {name}: write its {c.DATACENTER_GROUP} entry first")

    def _require_unused(self, name: str, entries: Iterable[c.ConfigEntry | None]) -> None:
        if name in self.datacenters():
            raise DomainError(f"{name} is a datacenter: choose another name for the group")
        if self.is_invited(name):
            raise DomainError(
                f"{name} is invited as a datacenter: choose another name for the group, or revoke"
                " the invitation with `proconsul federation revoke ID`"
            )
        for entry in entries:
            if entry is not None and name in entry.named_datacenters():
                raise DomainError(
                    f"{entry.kind}/{entry.name} uses {name} as a datacenter: choose another name"
                    " for the group, or change that entry"
                )


def naming_group(name: str, entries: Iterable[c.ConfigEntry | None]) -> list[str]:
    """Returns the sorted names of the services that have an intention for this group."""
    return sorted(entry.name for entry in entries if entry and name in _groups_in(entry))


def _groups_in(entry: c.ConfigEntry) -> Set[str]:
    return entry.named_groups() if isinstance(entry, c.ServiceIntentionsConfigEntry) else set()


def _require_unnamed(name: str, entries: Iterable[c.ConfigEntry | None]) -> None:
    if services := naming_group(name, entries):
        raise DomainError(
            f"the group {name} cannot be deleted, because intentions for {some_names(services)} name"
            " it: delete those first. `proconsul intention list` shows them"
        )


def _of_upstreams(service: NodeService | None) -> Iterator[str]:
    return (upstream.datacenter for upstream in (service and service.proxy.upstreams) or ())


def _of_transaction(request: TxnRequest) -> Iterator[str]:
    for op in request.ops or ():
        yield from _of_upstreams(op.service.service if op.service else None)


def _of_query(request: PreparedQueryRequest) -> Iterator[str]:
    targets = request.query.service.failover.named if request.query else ()
    return (target.datacenter for target in targets)


def _of_identities(holder: ACLToken | ACLRole) -> Iterator[str]:
    for identity in (*(holder.service_identities or ()), *(holder.templated_policies or ())):
        yield from identity.datacenters or ()
    yield from (identity.datacenter for identity in holder.node_identities or ())


_LISTERS: dict[type, tuple[Callable[[Any], Iterable[str]], str]] = {
    RegisterRequest: (lambda request: _of_upstreams(request.service), USE_FAILOVER),
    TxnRequest: (_of_transaction, USE_FAILOVER),
    DiscoveryChainRequest: (lambda request: [request.evaluate_in_datacenter], USE_FAILOVER),
    PreparedQueryRequest: (_of_query, "list its members in Failover"),
    acl.ACLPolicySetRequest: (lambda request: request.policy.datacenters or (), "list its members"),
    acl.ACLTokenSetRequest: (lambda request: _of_identities(request.acl_token), "list its members"),
    acl.ACLRoleSetRequest: (lambda request: _of_identities(request.role), "list its members"),
}
"""For each request that can name datacenters in its body: how to list them, and what to use instead."""
