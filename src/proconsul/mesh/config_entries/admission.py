"""The leader's checks of a config entry, in addition to Consul's rules.

The state machine compiles discovery chains whatever they cost, because Consul's servers do. The leader
therefore refuses a change that makes a chain too large, before it proposes it.

Lookups of entries ignore upper and lower case, but ACL rules do not. A caller therefore needs the permissions
for every spelling of a name that is in use.
"""

from collections.abc import Callable, Iterable, Set

from proconsul.acl.filtering import require
from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.acl.raw_envoy import authorize_raw_settings
from proconsul.domain.catalog.bounds import REPEATED_BYTES_MAX, size_of, too_long
from proconsul.domain.errors import MissingPermissionError, PermissionDeniedError
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.gateway_policy import (
    GATEWAY_POLICY,
    GatewayPolicyConfigEntry,
)
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.discovery_chain.graph import (
    COST_MAX,
    ChainError,
    ChainTooLargeError,
    Graph,
)
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.domain.mesh.gateways import services_behind
from proconsul.domain.mesh.intentions.added_names import hidden_in_entry
from proconsul.domain.requirements import unsupported_fields_in
from proconsul.mesh.config_entries.acme import require_one_account
from proconsul.mesh.config_entries.denials import write_denied
from proconsul.mesh.config_entries.extensions import authorize_extensions
from proconsul.mesh.config_entries.intentions import require_kind
from proconsul.server.context import ServerContext
from proconsul.server.kv.shares import check_prefix
from proconsul.server.reads import RequestError, refuse
from proconsul.server.sites.groups import naming_group
from proconsul.state.config_graph import affected_chains, permissive_problem
from proconsul.state.store import Store
from proconsul.util import unsupported
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.util.nesting import VALUE_BYTES
from proconsul.util.steps import Steps

OF_SERVICES = (c.SERVICE_DEFAULTS, c.SERVICE_FAILOVER, *c.CHAIN_KINDS)
TOTAL_COST_MAX = 4 * COST_MAX
"""The limit for all chains that the state machine compiles for one change, which it does synchronously.
Thousands of small entries may each lead to the same large chain."""

# A listener for `*` has a row for each service. A small catalog counts as `SERVICES_MIN`, as it may grow.
WILDCARD_ROWS_MAX = 100_000
SERVICES_MIN = 1000


def require_write(store: Store, entry: c.ConfigEntry, authorizer: Authorizer) -> None:
    """Raises `PermissionDeniedError` unless the caller may write the entry, and the one that it replaces.

    To check a deletion, pass an empty entry.
    """
    stored = store.config_entries.find(entry.kind, entry.name)
    if not entry.can_write(authorizer):
        raise write_denied(entry, authorizer)
    require(stored is None or stored.can_write(authorizer))
    approved = stored.raw_envoy_settings() if stored else ()
    authorize_raw_settings(authorizer, entry.raw_envoy_settings(), approved)
    authorize_extensions(store, entry, authorizer)
    if isinstance(entry, c.DatacenterGroupConfigEntry) and not entry.has_members_of(stored):
        _require_intentions_of(store, go_lower(entry.name), authorizer)


def _require_intentions_of(store: Store, group: str, authorizer: Authorizer) -> None:
    """Other members open or close the services whose intentions name the group."""
    for service in naming_group(group, store.tables.intention_entries()):
        if not authorizer.intention_read(service):
            raise PermissionDeniedError(
                f"a change of the members of {group} needs intention:write on every service whose"
                " intentions name that group"
            )
        if not authorizer.intention_write(service):
            raise MissingPermissionError("intention:write", service)


def require_spellings(store: Store, entry: c.ConfigEntry, authorizer: Authorizer) -> None:
    """Requires the permissions for the services of an entry, as the catalog and other entries spell them."""
    is_default = (entry.kind, entry.name) == (c.SERVICE_FAILOVER, c.WILDCARD)
    if authorizer.is_unrestricted() or is_default or entry.kind not in OF_SERVICES:
        return
    require(authorizer.service_write(store.catalog.spelled(entry.name)))
    require_for_entries(store, entry.name, authorizer.service_write)
    for other in entry.related_services() - {entry.name}:
        require_for_entries(store, other, authorizer.service_read)


def require_known_fields(entry: c.ConfigEntry, dropped: Iterable[str] = ()) -> None:
    """Raises `RequestError` if the entry asks for a feature that we lack, or had the fields `dropped`."""
    for path in (*dropped, *unsupported_fields_in(entry)):
        reason = unsupported.explain_path(path) or "remove it"
        raise RequestError(f"proconsul does not have the field {path[:200]}: {reason}")


def require_visible_names(store: Store, entry: c.ConfigEntry) -> None:
    """Raises `RequestError` if the entry adds an intention whose name has hidden characters."""
    refuse(hidden_in_entry(entry, store.config_entries.find(entry.kind, entry.name)))


def require_for_entries(store: Store, service: str, allows: Callable[[str], bool]) -> None:
    """Raises `PermissionDeniedError` unless a permission holds for a service, however its entries spell
    it."""
    entries = (store.config_entries.find(kind, service) for kind in OF_SERVICES)
    require(all(map(allows, {service, *(entry.name for entry in entries if entry is not None)})))


def check_derived_rows(store: Store, entry: c.ConfigEntry) -> None:
    """Raises `RequestError` if the rows that every server derives from the entry would be too large."""
    wildcards = sum(row.service.name == c.WILDCARD for row in services_behind(entry))
    wildcards_max = WILDCARD_ROWS_MAX // max(len(store.tables.service_names), SERVICES_MIN) or 1
    if wildcards > wildcards_max:
        raise RequestError(
            f"{wildcards} wildcards are too many, at most {wildcards_max} are allowed: name the services"
        )
    if isinstance(entry, c.ServiceIntentionsConfigEntry):
        meta = size_of(entry.meta)
        copies = (meta.chars + VALUE_BYTES * meta.values) * len(entry.sources or ())
        refuse(too_long("Meta in all Sources", copies, REPEATED_BYTES_MAX))


def check_among_others(store: Store, entry: c.ConfigEntry) -> None:
    """Raises `RequestError` if other entries forbid this one."""
    stored = store.tables.config_entries.get(entry_key(entry.KIND, entry.name))
    refuse(permissive_problem(store.tables, entry, stored))
    require_one_account(store, entry)
    if isinstance(entry, c.SharedKeysConfigEntry):
        check_prefix(entry, store.config_entries.all_of_type(c.SharedKeysConfigEntry).value)


def check_ingress_policy(store: Store, entry: c.ConfigEntry) -> None:
    """Raises `RequestError` if an ingress gateway would get a policy with a redirect."""
    policy, ingress = (
        entry if entry.kind == kind else store.config_entries.find(kind, entry.name)
        for kind in (GATEWAY_POLICY, c.INGRESS_GATEWAY)
    )
    if ingress is None or not isinstance(policy, GatewayPolicyConfigEntry):
        return
    if entry in (policy, ingress) and (policy.redirect_to_https or policy.redirect_port):
        raise RequestError(
            f"the ingress gateway {go_quote(entry.name)} cannot redirect: remove RedirectToHTTPS and "
            "RedirectPort from its gateway-policy, or use an API gateway"
        )


def check_chain_sizes(store: Store, entry: c.ConfigEntry, *, deleted: bool = False) -> Steps[None]:
    """Raises `ChainTooLargeError` if the change of a normalised entry would make a chain too large.

    Other errors of chains are left to the state, which finds them at the same small cost.
    """
    if entry.kind not in OF_SERVICES:
        return

    def lookup(kind: str, name: str) -> c.ConfigEntry | None:
        if kind == entry.kind and go_lower(name) == go_lower(entry.name):
            return None if deleted else entry
        return store.config_entries.find(kind, name)

    compiled, _ = affected_chains(store.tables, entry.kind, entry.name, None)
    indirect = set(store.config_entries.leading_to(entry.name)) - compiled
    yield from check_costs(ChainEntries.of(lookup), compiled, indirect, go_quote(entry.name))


def check_costs(
    entries: ChainEntries, compiled: Set[str], indirect: Set[str], change: str
) -> Steps[None]:
    """Raises `ChainTooLargeError` if a chain is too large, or if those that the FSM compiles are together.

    The chains of `indirect` have changed too, but are compiled only for proxies. `change` is for the message.
    """
    cost = 0
    for service in [*sorted(compiled), *sorted(indirect)]:
        graph = Graph(service, "dc1", entries, cost_max=COST_MAX)
        try:
            graph.spend_on_routes(graph.assemble())
        except ChainTooLargeError:
            raise
        except ChainError:
            pass
        cost += graph.cost
        if cost > TOTAL_COST_MAX and service in compiled:
            raise ChainTooLargeError(
                f"the {len(compiled)} discovery chains that depend on {change} are too large "
                "together: simplify or delete entries that refer to it"
            )
        yield


def require_listener_support(context: ServerContext, entry: c.ConfigEntry) -> None:
    """Raises `RequestError` if a server would misread a gateway's certificate or protocol."""
    if not isinstance(entry, c.APIGatewayConfigEntry):
        return
    if entry.certificates(c.FILE_SYSTEM_CERTIFICATE):
        require_kind(context, c.FILE_SYSTEM_CERTIFICATE)
    if entry.has_later_protocol:
        consequence = "knows no listeners with the Protocol http2 or grpc"
        needed = Capability.MESH_SCHEMA_2_1 | Capability.BEYOND_CONSUL_2_0
        refuse(context.replicas.refusal_anywhere(needed, consequence))
