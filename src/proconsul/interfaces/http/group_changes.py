"""Tells the writer of a `datacenter-group` which calls its new members open, and which they close.

The responses of config entries are Consul's, and have no room for that. So the agent compares what the
primary's intentions cover before and after the write. The writer can read all of those that matter, because
it needs the permission to write them.
"""

from collections.abc import Iterable
from typing import NamedTuple

from proconsul.domain.mesh.called_sites import group_effects
from proconsul.domain.mesh.config_entries.kinds import DATACENTER_GROUP, ConfigEntry
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.options import DCSpecificRequest
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.query import ApiRequest
from proconsul.rpc import methods
from proconsul.runtime.workers import compute
from proconsul.util.errors import ProconsulError

EFFECTS_MAX = 20
"""It keeps the header that has them within the limits of HTTP clients."""
_SEE_LIST = "`proconsul intention list` shows what each intention covers now."


class GroupChange(NamedTuple):
    """A write that may change the members of a group."""

    api: HttpApi
    req: ApiRequest
    intentions: list[Intention] | None
    """As they were before the write, or None if they could not be read."""

    @classmethod
    async def before(
        cls, api: HttpApi, req: ApiRequest, entries: Iterable[ConfigEntry | None]
    ) -> GroupChange:
        """Call it before the entries are written. It reads nothing unless one is a group."""
        has_group = any(entry and entry.KIND == DATACENTER_GROUP for entry in entries)
        return cls(api, req, await _listed(api, req) if has_group else [])

    async def effects(self) -> list[str]:
        """Returns a sentence for each effect. It raises nothing, because the write has succeeded."""
        before = self.intentions
        if before is not None and not any(row.destination_group for row in before):
            return []
        after = await _listed(self.api, self.req)
        if before is None or after is None:
            return [
                f"Other members may open calls, but the intentions could not be read. {_SEE_LIST}"
            ]
        effects = await compute(group_effects, before, after)
        if len(effects) > EFFECTS_MAX:
            effects[EFFECTS_MAX:] = [
                f"It has {len(effects) - EFFECTS_MAX} more effects. {_SEE_LIST}"
            ]
        return effects


async def _listed(api: HttpApi, req: ApiRequest) -> list[Intention] | None:
    request = DCSpecificRequest(
        datacenter=api.config.identity.primary_datacenter or api.config.datacenter,
        token=api.token(req),
        require_consistent=True,
        legacy=False,
        with_datacenters=True,
        with_destinations=True,
    )
    try:
        return (await api.agent.rpc(methods.INTENTION_LIST, request)).intentions or []
    except ProconsulError, TimeoutError:
        return None
