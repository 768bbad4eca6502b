"""The checks of a write that concern Envoy extensions, and need the state or Envoy's types.

Any change needs `mesh:write`. That includes a removal, and a change of the protocol or the exposed paths that
would avoid a guard. Beside a server before Consul 1.16, a new guard for sidecars is refused. Consul's proxies
apply extensions in their own way, and need `Required`, a `Timeout` and the upstream.

Scripts and headers may be secret. Unless an entry names a branch, that branch gets only the scope of each
mandatory extension, and denies those calls.

See docs/design/envoy.md.
"""

from collections.abc import Sequence

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.catalog.types import EnvoyExtension
from proconsul.domain.errors import MeshWriteDeniedError
from proconsul.domain.mesh.config_entries import kinds as c
from proconsul.domain.mesh.config_entries.entry import InvalidEntryError
from proconsul.domain.mesh.config_entries.extensions.scope import HTTP, TCP, inbound_guards
from proconsul.domain.mesh.config_entries.service_defaults import protocol_of
from proconsul.domain.mesh.discovery_chain.graph import HTTP_PROTOCOLS
from proconsul.runtime.workers import compute
from proconsul.server.context import ServerContext
from proconsul.server.reads import refuse
from proconsul.state.store import Store
lazy from proconsul.domain.mesh.config_entries.extensions.kinds import (
    describe_invalid,
    parse_arguments,
)
lazy from proconsul.domain.mesh.config_entries.extensions.programs import WasmArguments
lazy from proconsul.mesh.envoy.extensions.apply import check_arguments


def may_lose_extensions(entry: c.ConfigEntry, authorizer: Authorizer) -> bool:
    """Returns True if the write must wait for earlier ones, which may add extensions that it has to keep."""
    return entry.KIND == c.SERVICE_DEFAULTS and not authorizer.mesh_write()


def authorize_extensions(store: Store, entry: c.ConfigEntry, authorizer: Authorizer) -> None:
    """Raises `PermissionDeniedError` if a caller without `mesh:write` changes or bypasses extensions.

    To check a deletion, pass an empty entry.
    """
    if not isinstance(entry, c.ServiceConfigEntry) or authorizer.mesh_write():
        return
    found = store.config_entries.of_type(c.ServiceConfigEntry, entry.name).value
    stored = found or c.ServiceConfigEntry()
    guards = inbound_guards([*_extensions_of(_proxy_defaults(store)), *_extensions_of(stored)])
    before = _protocol(store, stored)
    if _extensions_of(entry) != _extensions_of(stored):
        action = "to change or remove EnvoyExtensions"
    elif before != _protocol(store, entry) and any(guard.protocol == before for guard in guards):
        action = "to change the Protocol of a service whose calls an Envoy extension checks"
    elif guards and entry.expose != stored.expose:
        action = "to change Expose of a service whose calls an Envoy extension checks"
    else:
        return
    raise MeshWriteDeniedError(f'{action}. Use a token with mesh = "write", or keep the setting')


def check_guarded_protocol(store: Store, entry: c.ConfigEntry) -> None:
    """Raises `InvalidEntryError` if a service's required extension would skip the calls of its protocol."""
    is_of_service = isinstance(entry, c.ServiceConfigEntry)
    for guard in inbound_guards(_extensions_of(entry)) if is_of_service else ():
        if guard.skips_other_protocol and guard.protocol != _protocol(store, entry):
            raise InvalidEntryError(
                f"a required extension filters {guard.protocol} calls, so set Protocol to that"
            )


async def check_extensions(context: ServerContext, entry: c.ConfigEntry) -> None:
    """Raises `InvalidEntryError` or `RequestError` if the extensions of a valid entry could not work."""
    check_guarded_protocol(context.store, entry)
    await check_extension_support(context, entry)


async def check_extension_support(context: ServerContext, entry: c.ConfigEntry) -> None:
    """Does the part of `check_extensions` that does not depend on other entries."""
    if not (extensions := _extensions_of(entry)):
        return
    guards = inbound_guards(extensions)
    is_of_service = isinstance(entry, c.ServiceConfigEntry)
    if extensions == _extensions_of(context.store.config_entries.find(entry.KIND, entry.name)):
        return
    replicas = context.replicas
    if guards:
        refuse(replicas.refusal_in_federation(Capability.SCHEMA_1_16, "would drop the authorizer"))
    await compute(_check_with_envoy_types, extensions, entry.name if is_of_service else None)


def _check_with_envoy_types(extensions: Sequence[EnvoyExtension], service: str | None) -> None:
    for index, extension in enumerate(extensions):
        try:
            arguments = parse_arguments(extension)
            check_arguments(arguments)
            if isinstance(arguments, WasmArguments):
                arguments.check_download()
            if arguments.callee and arguments.callee.target.service.name == service:
                raise ValueError("a service cannot be its own target, so name another or a URI")
        except ValueError as error:
            raise InvalidEntryError(describe_invalid(index, extension, error)) from None


def _extensions_of(entry: c.ConfigEntry | None) -> list[EnvoyExtension]:
    if isinstance(entry, c.ServiceConfigEntry | c.ProxyConfigEntry):
        return entry.envoy_extensions or []
    return []


def _proxy_defaults(store: Store) -> c.ProxyConfigEntry | None:
    entry = store.config_entries.find(c.PROXY_DEFAULTS, c.PROXY_CONFIG_GLOBAL)
    return entry if isinstance(entry, c.ProxyConfigEntry) else None


def _protocol(store: Store, entry: c.ConfigEntry) -> str:
    own = entry if isinstance(entry, c.ServiceConfigEntry) and entry.protocol else None
    return HTTP if protocol_of(own, _proxy_defaults(store)) in HTTP_PROTOCOLS else TCP
