"""Finds out which datacenters exist, for advice about the names in a config entry or an intention."""

from collections.abc import Collection
from typing import NamedTuple

from proconsul.domain.federation.promotion import RolesRequest
from proconsul.domain.federation.roles import Roles
from proconsul.domain.options import DatacentersRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError


class KnownSites(NamedTuple):
    """The datacenters as one agent knows them."""

    branches: Collection[str] = ()
    names: Collection[str] | None = None
    """All datacenters, including spokes that are only invited. None if this agent cannot know them."""


async def known_sites(api: HttpApi) -> KnownSites:
    """Returns no names after an error, because advice must not make a write fail."""
    roles = Roles()
    try:
        if api.config.agent_ca.enabled:
            roles = (await api.agent.rpc(methods.FEDERATION_ROLES, RolesRequest())).roles
        if roles.is_branch(api.config.datacenter):
            return KnownSites(roles.branches)
        routed = await api.agent.rpc(methods.CATALOG_LIST_DATACENTERS, DatacentersRequest())
    except ProconsulError, TimeoutError:
        return KnownSites(roles.branches)
    names = {*(routed or ()), *roles.topology.spokes, *roles.topology.relays}
    return KnownSites(roles.branches, names)
