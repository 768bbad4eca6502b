"""Closes open connections on request, and says which ones a change of intentions closes.

See docs/design/envoy.md.
"""

import shlex
import time
from typing import Any

from proconsul.cli.command import err
from proconsul.cli.mesh.primary import changed_meanwhile, in_primary
from proconsul.client import Client
from proconsul.domain.mesh.destination_names import Scope, with_scope
from proconsul.util.command_errors import CommandError
lazy from proconsul.domain.codec.json_view import json_view
lazy from proconsul.domain.mesh.config_entries import disconnects
lazy from proconsul.domain.mesh.config_entries.forms import from_map
lazy from proconsul.domain.mesh.config_entries.mesh import MESH, MeshConfigEntry

_FOR_SITES = "SiteDisconnects"


def request_disconnect(
    client: Client, peer: str, source: str, destination: str, scope: Scope
) -> None:
    """Adds a request to the entry `mesh`, with check-and-set. Raises `CommandError`."""
    primary = in_primary(client)
    entry: dict[str, Any] = next(iter(primary.config.list(MESH)), {}) | {"Kind": MESH}
    meta = entry.get("Meta") or {}
    # The leader keeps the stored requests for sites. Without them, only a new one needs the capability.
    stored = from_map({"Kind": MESH, "Meta": meta, _FOR_SITES: entry.pop(_FOR_SITES, None)})
    assert isinstance(stored, MeshConfigEntry)
    earlier = stored.disconnects.values()
    request = disconnects.numbered_after(
        earlier,
        disconnects.Disconnect(int(time.time()), peer.lower(), source, destination, scope=scope),
    )
    if scope:
        entry[_FOR_SITES] = [json_view(disconnects.SiteDisconnect.of(request))]
    else:
        entry["Meta"] = disconnects.with_disconnect(meta, request)
    if not primary.config.put(entry, cas=entry.get("ModifyIndex", 0)):
        raise changed_meanwhile(MESH, MESH)
    for old in disconnects.displaced_by(earlier, request):
        prefix = f"peer:{old.peer}/" if old.peer and not old.datacenter else old.peer
        sides = prefix + old.source, with_scope(old.scope, old.destination)
        err(
            f"Note: Only {disconnects.KEPT_MAX} requests are kept. If a site has been cut off since the"
            " oldest one, repeat it when that site is back:\n"
            f"  proconsul intention disconnect {shlex.join(sides)}"
        )


def followed_scope(client: Client, scope: Scope) -> Scope:
    """Returns the scope for a request to a datacenter or group. Raises `CommandError` if that is unknown.

    The only datacenter needs none, so its servers may be of any release.
    """
    primary = in_primary(client)
    sites = primary.catalog.datacenters()
    members = [scope.datacenter]
    if scope.group:
        if not (group := primary.config.get("datacenter-group", scope.group)):
            raise CommandError(f"there is no group {scope.group}")
        members = group.get("Datacenters") or []
    if scope.datacenter and scope.datacenter not in sites:
        raise CommandError(f"no datacenter {scope.datacenter} is known")
    is_everywhere = len(sites) == 1 and not {"*", *sites}.isdisjoint(members)
    return Scope() if is_everywhere else scope
