"""Writes `service-intentions` entries, and checks that they suit the servers and the state.

The leader makes these checks, since the state machine does so only under the rules of Consul 1.9 and later.

See docs/design/envoy.md.
"""

from collections.abc import Sequence
from copy import replace
from typing import Any

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import CONSUL_1_8, CONSUL_1_16
from proconsul.domain.base import encode
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.domain.mesh.destination_names import scope_of
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.domain.mesh.intentions.types import MATCH_DESTINATION, MATCH_SOURCE
from proconsul.mesh.config_entries.jwt_providers import require_providers, require_unused
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError, refuse
from proconsul.state.errors import StateError
from proconsul.state.store import Store
from proconsul.util.goquote import go_quote

_INLINE_BYTES_MAX = 8192


async def validate_entry(entry: c.ConfigEntry) -> None:
    """Raises `InvalidEntryError`. Large entries, and permissions with their patterns, use a thread."""
    sources = entry.sources if isinstance(entry, c.ServiceIntentionsConfigEntry) else None
    if len(encode(entry)) > _INLINE_BYTES_MAX or any(
        source.permissions for source in sources or ()
    ):
        await compute(entry.validate)
    else:
        entry.validate()


async def commit_entry(context: ServerContext, request: ConfigEntryRequest) -> Any:
    """Commits a change of an entry of any kind, in a command that cannot stop a server of Consul.

    The log must also suit a server that joins later, which may be Consul 1.8 until intentions are migrated.
    Raises `StateError` if a server in Raft may have the entry, but would have to skip the command.
    """
    servers = context.raft_servers()
    kind = request.entry.KIND
    needed = c.ENTRY_TYPES.get(kind, request.entry).NEEDS
    older = servers.lacking(needed)
    if older and servers.has(Capability.INTENTION_ENTRIES) and kind != c.SERVICE_FAILOVER:
        raise StateError(
            f"proconsul cannot change {kind} entries beside a server of {older.release.label}: "
            f"let that server lead, or {older.remedy}"
        )
    # A secondary cannot refuse the primary's entries.
    is_copy = not context.config.identity.is_primary and kind not in c.LOCAL_KINDS
    is_lenient = servers.has(Capability.OWN_KINDS) and is_copy
    request = replace(request, protects_exports=not is_lenient)
    joining = CONSUL_1_16 if context.store.tables.intentions_migrated else CONSUL_1_8
    if older or (servers.has(Capability.OWN_KINDS) and not joining.has(needed)):
        return await context.apply(MessageType.SERVICE_INTENTIONS, request, may_ignore=True)
    return await context.apply(MessageType.CONFIG_ENTRY, request)


def require_kind(context: ServerContext, kind: str) -> None:
    """Raises `RequestError` if a server of this datacenter could not read entries of this kind."""
    needed = c.ENTRY_TYPES[kind].NEEDS if kind in c.LATER_KINDS else None
    if needed and (problem := context.raft_servers().refusal(needed, "cannot read them")):
        if kind == c.SERVICE_INTENTIONS:
            raise RequestError(
                f"{kind} are refused, because {problem}. Until then, use `intention create`"
            )
        raise RequestError(f"{kind} entries are refused, because {problem}")


def require_datacenter_support(context: ServerContext, entry: c.ConfigEntry) -> None:
    """Raises `RequestError` if the entry names a datacenter, and some datacenter could not enforce that."""
    sources = entry.sources if isinstance(entry, c.ServiceIntentionsConfigEntry) else None
    if any(source.datacenter for source in sources or ()):
        consequence = "cannot enforce intentions that name a datacenter"
        refuse(context.replicas.refusal_in_federation(Capability.BRANCHES, consequence))
    if any(map(scope_of, sources or ())):  # Branches get ordinary intentions instead.
        consequence = "cannot enforce intentions that name the called datacenter or group"
        refuse(context.replicas.refusal_in_federation(Capability.DESTINATION_SITES, consequence))
    if isinstance(entry, c.MeshConfigEntry) and entry.site_disconnects:
        consequence = "cannot limit a disconnection to a datacenter or group"
        refuse(context.replicas.refusal_in_federation(Capability.DESTINATION_SITES, consequence))


def nameable_sides(context: ServerContext) -> tuple[str, ...]:
    """Returns the sides of a new intention that can name one of several datacenters."""
    if len(context.groups.datacenters()) == 1:
        return ()
    needs = {MATCH_SOURCE: Capability.BRANCHES, MATCH_DESTINATION: Capability.DESTINATION_SITES}
    refusal = context.replicas.refusal_in_federation
    return tuple(side for side, needed in needs.items() if not refusal(needed, "lacks it"))


def check_fit(store: Store, entry: c.ConfigEntry) -> None:
    """Raises `RequestError` if writing this normalised entry of any kind would break an intention.

    The JWT providers that it names must exist.
    To check the deletion of defaults or of a provider, pass an empty entry.
    """
    require_providers(store, entry)
    concerned: Sequence[c.ServiceIntentionsConfigEntry | None] = ()
    match entry:
        case c.ServiceIntentionsConfigEntry():
            concerned = [entry]
        case c.JWTProviderConfigEntry(json_web_key_set=None):
            require_unused(store, entry.name)
        case c.ServiceConfigEntry():
            concerned = [store.intentions.entry(entry.name)]
        case c.ProxyConfigEntry():
            concerned = store.intentions.stored().value.entries
        case _:
            return
    for destination in filter(None, concerned):
        protocol = _protocol(store, destination.name, entry)
        has_permissions = any(source.permissions for source in destination.sources or ())
        if has_permissions and protocol not in HTTP_PROTOCOLS:
            raise RequestError(
                f"service {go_quote(destination.name)} has protocol {go_quote(protocol)}, which is "
                "incompatible with L7 intentions permissions: its service-defaults need the protocol "
                "http, http2 or grpc for as long as its service-intentions have Permissions"
            )


def _protocol(store: Store, service: str, proposed: c.ConfigEntry) -> str:
    """Returns the protocol that the proxies of a service will get once `proposed` is written."""
    defaults = store.config_entries.of_type(c.ServiceConfigEntry, service).value
    proxy = store.config_entries.of_type(c.ProxyConfigEntry, c.PROXY_CONFIG_GLOBAL).value
    defaults = proposed if isinstance(proposed, c.ServiceConfigEntry) else defaults
    proxy = proposed if isinstance(proposed, c.ProxyConfigEntry) else proxy
    return protocol_of(defaults if defaults and defaults.protocol else None, proxy)
