"""Finds the settings in all other datacenters that name a datacenter, for `federation remove`."""

from collections.abc import Iterable, Iterator, Sequence

from proconsul.diagnostics.inventory.client import InventoryClient
from proconsul.domain.acl import requests as r
from proconsul.domain.acl.types import ACLRole, ACLTokenListStub
from proconsul.domain.base import GoStruct
from proconsul.domain.catalog.types import CONNECT_PROXY, CheckServiceNode
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.federation.removal import Removal
from proconsul.domain.mesh.called_sites import name_of
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES, SERVICE_INTENTIONS, ConfigEntry
from proconsul.domain.mesh.requests import ConfigEntryQuery
from proconsul.domain.options import DCSpecificRequest, ServiceDumpRequest
from proconsul.rpc import methods

_NAMING_KINDS = tuple(
    kind
    for kind, entry_type in ENTRY_TYPES.items()
    if entry_type.named_datacenters is not ConfigEntry.named_datacenters
    and kind != SERVICE_INTENTIONS
)
"""The kinds of entries that can name datacenters. Intentions are listed by source, with the legacy ones."""


class Reference(GoStruct, frozen=True, order=True):
    """One setting. `datacenter` is where it is stored, and empty if all datacenters share it."""

    kind: str
    name: str
    field: str
    datacenter: str = ""


class RemovalReport(Removal, frozen=True):
    """The response of `federation remove`: what was removed, and what still refers to the datacenter."""

    references: Sequence[Reference] = ()
    gaps: Sequence[FindingRow] = ()


async def references_to(client: InventoryClient, target: str) -> list[Reference]:
    """Returns the sorted references. What could not be searched is added to `client.gaps`."""

    async def collect(datacenter: str) -> list[Reference]:
        await client.check_read_permissions(datacenter, "service", "node", "query")
        return [
            *await _in_routes(client, datacenter, target),
            *await _in_intentions(client, datacenter, target),
            *await _in_entries(client, datacenter, target),
            *await _in_acls(client, datacenter, target),
        ]

    found = await client.everywhere(collect, skipped=target)
    return sorted({row for rows in found.values() for row in rows or ()})


async def _in_routes(client: InventoryClient, datacenter: str, target: str) -> list[Reference]:
    found: list[Reference] = []
    dump = ServiceDumpRequest(
        datacenter=datacenter, service_kind=CONNECT_PROXY, use_service_kind=True
    )
    if proxies := await client.optional("upstreams", methods.INTERNAL_SERVICE_DUMP, dump):
        found += _in_upstreams(proxies.nodes or (), datacenter, target)
    request = DCSpecificRequest(datacenter=datacenter)
    if queries := await client.optional("prepared queries", methods.PREPARED_QUERY_LIST, request):
        found += (
            Reference("prepared-query", query.name or query.id, "Failover", datacenter)
            for query in queries.queries or ()
            if any(other.datacenter == target for other in query.service.failover.named)
        )
    return found


def _in_upstreams(
    proxies: Iterable[CheckServiceNode], datacenter: str, target: str
) -> Iterator[Reference]:
    for row in proxies:
        for upstream in row.service.proxy.upstreams or ():
            if upstream.datacenter == target:
                name = f"{row.node.node}/{row.service.id}"
                field = f"Upstream {upstream.destination_name}"
                yield Reference("proxy", name, field, datacenter)


async def _in_intentions(client: InventoryClient, datacenter: str, target: str) -> list[Reference]:
    """Returns the intentions that a successor would inherit. A branch's copy is not trusted."""
    if datacenter in client.branches:
        return []
    request = DCSpecificRequest(
        datacenter=datacenter, with_datacenters=True, with_destinations=True
    )
    if not (listed := await client.optional("intentions", methods.INTENTION_LIST, request)):
        return []
    return [
        Reference("intention", name_of(row), side)
        for row in listed.intentions or ()
        for side, name in (
            ("Source", row.source_datacenter),
            ("Destination", row.destination_datacenter),
        )
        if name == target
    ]


async def _in_entries(client: InventoryClient, datacenter: str, target: str) -> list[Reference]:
    """Returns the config entries that would apply to a successor. A branch's copy is not trusted.

    Each kind takes one request, because a list of all kinds has only those of Consul 1.8. A server that
    does not know a kind has no such entries, so its error is no gap.
    """
    found: list[Reference] = []
    for kind in () if datacenter in client.branches else _NAMING_KINDS:
        request = ConfigEntryQuery(datacenter=datacenter, kind=kind)
        if listed := await client.optional(f"{kind} entries", methods.CONFIG_ENTRY_LIST, request):
            for entry in listed.entries or ():
                found += (Reference(kind, entry.name, field) for field in _fields(entry, target))
    return found


def _fields(entry: ConfigEntry, target: str) -> Iterator[str]:
    """Yields the fields that name `target`. Each is tried alone, in an entry that is otherwise empty."""
    if target in entry.named_datacenters():
        for name, shown in zip(
            entry.__struct_fields__, entry.__struct_encode_fields__, strict=True
        ):
            if target in type(entry)(**{name: getattr(entry, name)}).named_datacenters():
                yield shown


async def _in_acls(client: InventoryClient, datacenter: str, target: str) -> list[Reference]:
    found: list[Reference] = []
    all_policies = r.ACLPolicyListRequest(datacenter=datacenter)
    if policies := await client.optional("policies", methods.ACL_POLICY_LIST, all_policies):
        found += (
            Reference("policy", policy.name, "Datacenters")
            for policy in policies.policies or ()
            if target in (policy.datacenters or ())
        )
    all_roles = r.ACLRoleListRequest(datacenter=datacenter)
    if roles := await client.optional("roles", methods.ACL_ROLE_LIST, all_roles):
        for role in roles.roles or ():
            found += (Reference("role", role.name, field) for field in _identities(role, target))
    all_tokens = r.ACLTokenListRequest(
        datacenter=datacenter, include_local=True, include_global=True
    )
    if tokens := await client.optional("tokens", methods.ACL_TOKEN_LIST, all_tokens):
        for token in tokens.tokens or ():
            name = token.accessor_id
            where = datacenter if token.local else ""
            found += (
                Reference("token", name, field, where) for field in _identities(token, target)
            )
    return found


def _identities(row: ACLRole | ACLTokenListStub, target: str) -> Iterator[str]:
    for service in row.service_identities or ():
        if target in (service.datacenters or ()):
            yield f"ServiceIdentity {service.service_name}"
    for node in row.node_identities or ():
        if node.datacenter == target:
            yield f"NodeIdentity {node.node_name}"
    for policy in row.templated_policies or ():
        if target in (policy.datacenters or ()):
            yield f"TemplatedPolicy {policy.template_name}"
