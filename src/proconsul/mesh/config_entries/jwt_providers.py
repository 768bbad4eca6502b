"""The references from intentions, API gateways and routes to `jwt-provider` entries.

The leader's checks catch mistakes. Safety does not depend on them: a missing provider verifies no token.
"""

from collections.abc import Iterable

from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.branch_config.entries import claim_senders
from proconsul.domain.mesh.config_entries.intention_permissions import provider_names
from proconsul.domain.mesh.config_entries.jwt_provider import claim_headers
from proconsul.domain.mesh.config_entries.kinds import (
    SERVICE_INTENTIONS,
    APIGatewayConfigEntry,
    ConfigEntry,
    JWTProviderConfigEntry,
)
from proconsul.domain.mesh.config_entries.resolve import Find
from proconsul.domain.mesh.intentions.types import ClaimForwarding, Intention
from proconsul.server.reads import RequestError
from proconsul.state.store import Store
from proconsul.state.watch import QueryResult
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote
from proconsul.util.steps import Steps


def providers_for(
    store: Store, intentions: Iterable[Intention], authorizer: Authorizer
) -> Steps[QueryResult[list[JWTProviderConfigEntry]]]:
    """Returns the providers that intentions name. Those that the caller may not read have only a name.

    A change of a provider raises the index of intentions, as every kind does that Consul 1.8 lacks.
    """
    names: set[str] = set()
    for intention in intentions:
        if intention.jwt or intention.permissions:
            names |= provider_names(intention.jwt, intention.permissions or ())
            yield
    return store.config_entries.read(
        lambda find: [
            entry if entry.can_read(authorizer) else JWTProviderConfigEntry(name=name)
            for name in sorted(names)
            if (entry := _find(find, name))
        ]
    )


def claim_forwarding(store: Store, *, is_branch: bool) -> QueryResult[ClaimForwarding | None]:
    """Returns who may send claims in which headers, or None if no provider forwards any."""
    index, providers, watch = store.config_entries.all_of_type(JWTProviderConfigEntry)
    if not (headers := claim_headers(providers)):
        return QueryResult(index, None, watch)
    _, gateways, of_gateways = store.config_entries.all_of_type(APIGatewayConfigEntry)
    names = {gateway.name for gateway in gateways}
    if is_branch:
        names |= claim_senders(providers)
    claims = ClaimForwarding(tuple(sorted(headers)), tuple(sorted(names)))
    return QueryResult(index, claims, watch.merged(of_gateways))


def require_providers(store: Store, entry: ConfigEntry) -> None:
    """Raises `RequestError` if the entry names a provider that does not exist."""
    for name in sorted(entry.jwt_providers()):
        if _find(store.config_entries.find, name) is None:
            raise RequestError(
                f"Referenced JWT Provider does not exist. Provider Name: {name}. "
                "Write its jwt-provider entry first"
            )


def require_unused(store: Store, provider: str) -> None:
    """Raises `RequestError` if an entry names the provider."""
    for entry in store.tables.config_entries.values():
        if go_lower(provider) in map(go_lower, entry.jwt_providers()):
            user = "an intention" if entry.KIND == SERVICE_INTENTIONS else "a gateway"
            raise RequestError(
                f"cannot delete jwt provider config entry referenced by {user}: remove "
                f"{go_quote(provider)} from the {entry.KIND} {go_quote(entry.name)} first"
            )


def _find(find: Find, name: str) -> JWTProviderConfigEntry | None:
    entry: JWTProviderConfigEntry | None = find(JWTProviderConfigEntry.KIND, name)
    return entry if entry and entry.name == name else None
