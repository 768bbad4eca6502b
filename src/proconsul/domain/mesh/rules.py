"""The former names of the model's helpers, until diagnostics ask the model."""

from collections.abc import Container, Iterable, Sequence

from proconsul.domain.mesh.call import _grants, access
from proconsul.domain.mesh.call._grants import REQUIRE_JWT, Grant
from proconsul.domain.mesh.call._sources import by_cluster
from proconsul.domain.mesh.intentions.types import Intention

__all__ = ["REQUIRE_JWT", "allowed_destinations", "by_cluster", "grant_of"]


def grant_of(
    row: Intention, *, default_allows: bool, providers: Container[str] | None = None
) -> Grant:
    """Returns what an intention allows."""
    return _grants.grant_of(row, default_allows=default_allows, providers=providers)


def allowed_destinations(
    rows: Sequence[Intention], services: Iterable[str], *, default_allows: bool
) -> list[str]:
    """Returns the names that a source may call."""
    here = next((row.source_datacenter for row in rows if row.source_datacenter), "")
    policy = access.Policy(
        intentions=rows,
        default_allows=default_allows,
        branches=(here,),
        removed_datacenters=(),
        personal_identities=(),
        jwt_providers=None,
    )
    return access.allowed_destinations(access.Caller("", here, ""), services, policy)
