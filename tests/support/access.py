"""Short ways to ask the model of a call about access. The model itself has no defaults."""

from collections.abc import Collection, Iterable, Sequence

from proconsul.domain.mesh.call._sources import BySource, by_cluster
from proconsul.domain.mesh.call.access import Policy
from proconsul.domain.mesh.config_entries.kinds import JWTProviderConfigEntry
from proconsul.domain.mesh.intentions.types import ClaimForwarding, Intention
from proconsul.mesh.envoy.access import ServiceAccess, access_of


def policy_of(
    intentions: Sequence[Intention],
    *,
    default_allows: bool,
    branches: Collection[str] = (),
    personal: Collection[str] = (),
) -> Policy:
    """Returns the policy of sorted intentions, in which every JWT provider exists."""
    return Policy(
        intentions=intentions,
        default_allows=default_allows,
        branches=branches,
        removed_datacenters=(),
        personal_identities=personal,
        jwt_providers=None,
    )


def envoy_access(
    intentions: Sequence[Intention],
    *,
    default_allows: bool,
    here: str = "dc1",
    branches: Collection[str] = (),
    personal: Collection[str] = (),
    providers: Iterable[JWTProviderConfigEntry] = (),
) -> ServiceAccess:
    """Returns what the sidecars of a service in `here` enforce."""
    policy = policy_of(
        intentions, default_allows=default_allows, branches=branches, personal=personal
    )
    return access_of(policy, here, providers, ClaimForwarding())


def deciding(intentions: Iterable[Intention], caller: str) -> Intention | None:
    """Returns which of a service's sorted intentions decides for a reader that knows no sites."""
    return BySource(by_cluster(intentions)[""]).deciding(caller)
