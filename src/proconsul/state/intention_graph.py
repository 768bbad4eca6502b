"""Whether `service-intentions` fit to the other entries: they need their protocols and JWT providers.

The state machine of Consul 1.9 and later checks this, so ours does once it follows their rules. Before
that only the leader does, because Consul 1.8 may still replay the log without these entries.
"""

from collections.abc import Callable
from typing import Any

from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS, ChainError
from proconsul.domain.mesh.discovery_chain.types import ChainEntries
from proconsul.state.config_graph import as_consul_loads, compiled
from proconsul.state.errors import StateError
from proconsul.state.tables import Tables
from proconsul.util.goquote import go_quote
from proconsul.util.refusal import Refusal

_UNRELATED = (
    c.MESH,
    c.INGRESS_GATEWAY,
    c.SERVICE_FAILOVER,
    c.SERVICE_INTENTIONS,
    c.EXPORTED_SERVICES,
)


def applies(tables: Tables) -> bool:
    """Returns True if the state machine checks intentions, and not only the leader."""
    return tables.intentions_migrated or tables.rules.validates_mesh_settings


def check(tables: Tables, kind: str, name: str, proposed: c.ConfigEntry | None) -> None:
    """Raises `StateError` if the entry of any kind (None: its deletion) must be refused."""
    if not applies(tables):
        return

    def lookup(wanted: str, of: str) -> c.ConfigEntry | None:
        is_proposed = (wanted, of) == (kind, name)
        return proposed if is_proposed else tables.config_entries.get(entry_key(wanted, of))

    if isinstance(proposed, c.ServiceIntentionsConfigEntry) and (
        problem := misfit(proposed, lookup)
    ):
        raise StateError(problem.reason)
    for entry in () if kind in _UNRELATED else tables.intention_entries():
        if kind == c.JWT_PROVIDER and proposed is None:
            provider = tables.config_entries[entry_key(kind, name)].name
            if provider in entry.jwt_providers():
                raise StateError(
                    "cannot delete jwt provider config entry referenced by an intention. "
                    f"Provider name: {provider}, intention name: {entry.name}"
                )
        if problem := _chain_problem(entry, lookup):
            raise StateError(problem.reason)


def misfit(
    entry: c.ServiceIntentionsConfigEntry, lookup: Callable[[str, str], c.ConfigEntry | None]
) -> Refusal | None:
    """Returns why a migrated state refuses the entry, or None. `lookup` finds entries by kind and name."""
    for name in sorted(entry.jwt_providers()):
        provider = lookup(c.JWT_PROVIDER, name)
        if provider is None or provider.name != name:
            return Refusal(f"Referenced JWT Provider does not exist. Provider Name: {name}")
    return _chain_problem(entry, lookup)


def _chain_problem(
    entry: c.ServiceIntentionsConfigEntry, lookup: Callable[[str, str], Any]
) -> Refusal | None:
    name = entry.name
    if any(lookup(kind, name) for kind in c.CHAIN_KINDS):
        try:
            protocol, _ = compiled(name, as_consul_loads(name, ChainEntries.of(lookup)))
        except ChainError as error:
            return Refusal(str(error))
    else:
        defaults = lookup(c.SERVICE_DEFAULTS, name)
        proxy = lookup(c.PROXY_DEFAULTS, c.PROXY_CONFIG_GLOBAL)
        protocol = protocol_of(defaults, proxy)
    if protocol in HTTP_PROTOCOLS or name == c.WILDCARD or not entry.has_permissions:
        return None
    return Refusal(
        f"service {go_quote(name)} has protocol {go_quote(protocol)}, which is incompatible with "
        "L7 intentions permissions"
    )
