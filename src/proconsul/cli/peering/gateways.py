"""Turns `PeerThroughMeshGateways` on and off, and keeps the rest of the config entry `mesh`."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from proconsul.cli.command import err
from proconsul.cli.mesh.primary import changed_meanwhile, in_primary
from proconsul.client import Client
from proconsul.client.models import MeshConfigEntry, PeeringMeshConfig
from proconsul.util.command_errors import CommandError, error_prefix

TIMEOUT_S = 30
POLL_S = 0.2

_MESH = "mesh"
_SET_BY = "peer-through-gateways-set-by"
"""A key of the entry's `Meta`. Without it, the operator has written the setting, and it is never undone."""
_NO_SETTINGS = frozenset({"Kind", "Name", "Hash", "CreateIndex", "ModifyIndex"})


@contextmanager
def turned_on(client: Client) -> Iterator[None]:
    """Runs a block once the client's datacenter peers through gateways. Raises `CommandError`.

    The setting stays, unless it is new and the block fails.
    """
    primary = in_primary(client)
    with error_prefix("cannot set PeerThroughMeshGateways"):
        entry = _read(primary)
        is_new = not _is_on(entry)
        if is_new:
            entry.peering = entry.peering or PeeringMeshConfig()
            entry.peering.peer_through_mesh_gateways = True
            entry.meta[_SET_BY] = "-through-gateways"
            _write(primary, entry)
    try:
        # Until a secondary has its copy, its tokens would contain the addresses of its servers.
        wait_until(lambda: _is_on(_read(client)), "the config entry mesh was not replicated")
        yield
    except CommandError:
        try:
            if is_new:
                turn_off(primary)
        except CommandError as error:
            err(f"Warning: PeerThroughMeshGateways stays set: {error}")
        raise


def is_set_by_flag(primary: Client) -> bool:
    """Returns True if `turned_on` has written the setting."""
    return _SET_BY in _read(primary).meta


def turn_off(primary: Client) -> None:
    """Removes the setting, and the entry if it has no other. Raises `CommandError`."""
    entry = _read(primary)
    if not entry.meta.pop(_SET_BY, None):
        return
    if entry.peering:
        entry.peering.peer_through_mesh_gateways = False
    if not _has_value(entry.raw.get("Peering")):
        entry.peering = None  # even an empty block would keep Consul 1.8 out
    _write(primary, entry)


def wait_until(is_done: Callable[[], bool], failure: str) -> None:
    """Polls a condition. Raises `CommandError` with `failure` after `TIMEOUT_S`."""
    deadline = time.monotonic() + TIMEOUT_S
    while not is_done():
        if time.monotonic() >= deadline:
            raise CommandError(f"{failure} within {TIMEOUT_S} s: run `proconsul federation status`")
        time.sleep(POLL_S)


def _read(client: Client) -> MeshConfigEntry:
    return MeshConfigEntry.from_raw({"Kind": _MESH} | (client.config.get(_MESH, _MESH) or {}))


def _is_on(entry: MeshConfigEntry) -> bool:
    return entry.peering is not None and entry.peering.peer_through_mesh_gateways


def _write(primary: Client, entry: MeshConfigEntry) -> None:
    if entry.meta or any(_has_value(entry.raw[key]) for key in entry.raw.keys() - _NO_SETTINGS):
        is_done = primary.config.put(entry, cas=entry.modify_index)
    else:
        is_done = primary.config.delete_with_cas(_MESH, _MESH, entry.modify_index)
    if not is_done:
        raise changed_meanwhile(_MESH, _MESH)


def _has_value(value: object) -> bool:
    return any(map(_has_value, value.values())) if isinstance(value, dict) else bool(value)
