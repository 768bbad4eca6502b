"""Decides whether a name stands for a group of datacenters, and where it must not be used (ADR 99).

`federation.groups` serves the reads of a group.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from typing import TYPE_CHECKING, Any

from proconsul.domain.acl import requests as acl
from proconsul.domain.acl.types import ACLRole, ACLToken
from proconsul.domain.catalog.types import NodeService, RegisterRequest
from proconsul.domain.errors import DomainError
from proconsul.domain.kv.txn import TxnRequest
from proconsul.domain.mesh.called_sites import as_ordinary, enforced_in, with_coverage
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.datacenter_group import USE_FAILOVER, not_a_datacenter
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.mesh.requests import DiscoveryChainRequest
from proconsul.domain.queries.types import PreparedQueryRequest

if TYPE_CHECKING:
    from proconsul.server.context import ServerContext

ROSTER_S = 1.0
"""How long the list of datacenters is reused, unless the membership record changes."""


class GroupNames:
    """The groups of one server. If a group and a datacenter have one name, the datacenter wins."""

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
        entry = self.entry(name)
        return None if entry is None or name in self.datacenters() else entry

    def entry(self, name: str) -> c.DatacenterGroupConfigEntry | None:
        """Returns the entry that has exactly this name. Intentions use it even if a datacenter has it too."""
        entry = self._context.store.config_entries.find(c.DATACENTER_GROUP, name)
        is_group = isinstance(entry, c.DatacenterGroupConfigEntry)
        return entry if is_group and entry.name == name else None

    def covered(self, intentions: list[Intention]) -> list[Intention]:
        """Returns the intentions with the datacenters that their scopes cover now."""
        if not any(row.is_scoped for row in intentions):
            return intentions
        roles = self._context.membership.roles
        sites = {name: roles.is_branch(name) for name in (*self.datacenters(), *roles.branches)}
        return with_coverage(intentions, self.entry, sites)

    def enforced_here(self, intentions: list[Intention]) -> list[Intention]:
        """Returns the ordinary intentions that decide the calls to this datacenter."""
        if not any(row.is_scoped for row in intentions):
            return intentions
        here = self._context.datacenter
        rows = with_coverage(intentions, self.entry, {here: self._context.is_branch})
        return list(map(as_ordinary, enforced_in(rows, here)))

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

    def check_entries(self, changed: Mapping[tuple[str, str], c.ConfigEntry | None]) -> None:
        """Raises `DomainError` if a name would stand for both a group and a datacenter after these changes.

        It also refuses a group that names a branch, but none of its services. The keys are those of
        `entry_key`, and None deletes an entry.
        """
        stored = self._context.store.tables.config_entries
        for key, entry in changed.items():
            if entry is None:
                continue
            for name in entry.named_datacenters():
                group = entry_key(c.DATACENTER_GROUP, name)
                if changed.get(group, stored.get(group)) and name not in self.datacenters():
                    raise DomainError(
                        f"{entry.kind}/{entry.name} names {name}, which is a group of datacenters."
                        " A group grants nothing and routes nothing: name its members instead"
                    )
            if entry.KIND == c.DATACENTER_GROUP and key not in stored:
                self._require_unused(entry.name, {**stored, **changed}.values())
            if isinstance(entry, c.DatacenterGroupConfigEntry) and not entry.branch_services:
                self._refuse_branches(entry.named_datacenters())

    def _refuse_branches(self, members: Iterable[str]) -> None:
        for name in filter(self._context.membership.roles.is_branch, members):
            raise DomainError(
                f"the branch {name} would contribute nothing: list its services in BranchServices"
            )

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
