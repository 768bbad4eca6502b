"""Decides which extensions one proxy applies, and which of them it cannot.

A guard is `ext-authz`, or a required Lua or Wasm filter for inbound calls. What cannot be applied fails
closed:

- Invalid arguments that Consul has stored deny the calls for `ext-authz`, Lua, Wasm and anything required.
- Version constraints skip an extension. A guard then denies, unless the constraints of another one with the
  same name and listener fit.
- Lua and Wasm are skipped for a service with another protocol, whereas an `HttpService` denies its calls.
- Connections that avoid a guard by a registration's protocol or by permissive mode are closed.

The proxies of an extension's target service skip that extension.
"""

from collections.abc import Iterator, Mapping, Sequence
from copy import replace

from msgspec import Struct
from msgspec.structs import asdict

from proconsul import CONSUL_VERSION
from proconsul.domain.base import encode
from proconsul.domain.catalog.types import EnvoyExtension
from proconsul.domain.mesh.config_entries.extensions.arguments import ExtensionArguments
from proconsul.domain.mesh.config_entries.extensions.kinds import parse_arguments
from proconsul.domain.mesh.config_entries.extensions.scope import FILTERS, ExtensionScope, scope_of
from proconsul.domain.mesh.config_entries.extensions.versions import satisfies
from proconsul.mesh.envoy.resources import digest_of
from proconsul.mesh.envoy.upstreams import ResolvedUpstream

_DIGEST_BYTES = 12
_TUNING = ("timeout_ns", "retry_policy", "stat_prefix", "status_on_error")
"""These arguments do not decide who may call, so their change closes no connection."""
_OF_SCOPE = ("proxy_type", "listener", "listener_type")


class PlannedExtension(Struct, frozen=True):
    """An extension of one proxy. It has either `arguments` or a `problem`."""

    name: str
    scope: ExtensionScope
    digest: str
    """A hash of the name and of the arguments that can decide about a call."""
    arguments: ExtensionArguments | None = None
    problem: str = ""
    cluster: str = ""
    """The cluster of its callee, once that is known."""

    def failed(self, problem: object) -> PlannedExtension:
        """Returns the extension as one that cannot be applied."""
        return replace(self, arguments=None, problem=str(problem))


class ExtensionPlan(Struct, frozen=True):
    """Everything that the extensions of one proxy depend on, apart from its snapshot."""

    service: str
    protocol: str
    """The protocol that config entries give the service. A registration may name another."""
    extensions: tuple[PlannedExtension, ...]
    upstreams: Mapping[str, ResolvedUpstream]
    """The services that the extensions call, by `PlannedExtension.digest`."""


def select_extensions(
    extensions: Sequence[EnvoyExtension], kind: str, envoy_version: tuple[int, ...]
) -> Iterator[PlannedExtension]:
    """Yields the extensions for a kind of proxy, in their order.

    Version constraints choose among variants. If they exclude every variant of a guard, it has failed.
    """
    own = [
        (row, planned) for row in extensions if (planned := _parse(row)).scope.proxy_type == kind
    ]
    chosen_variants = {
        (planned.name, planned.scope)
        for row, planned in own
        if planned.arguments
        and (row.consul_version or row.envoy_version)
        and _fits(row, envoy_version)
    }
    for row, planned in own:
        if _fits(row, envoy_version):
            yield planned
        elif planned.scope.is_guard and (planned.name, planned.scope) not in chosen_variants:
            envoy = ".".join(map(str, envoy_version)) or "of an unknown version"
            yield planned.failed(
                f"its constraints exclude Consul {CONSUL_VERSION} with Envoy {envoy}"
            )


def _fits(extension: EnvoyExtension, envoy_version: tuple[int, ...]) -> bool:
    """Invalid constraints exclude nothing, so that the extension is reported."""
    consul_version = tuple(map(int, CONSUL_VERSION.split(".")))
    try:
        fits_envoy = satisfies(envoy_version, extension.envoy_version)
        return satisfies(consul_version, extension.consul_version) and fits_envoy
    except ValueError:
        return True


def _parse(extension: EnvoyExtension) -> PlannedExtension:
    name = extension.name
    scope = scope_of(name, extension.required, extension.arguments)
    try:
        arguments = parse_arguments(extension)
    except ValueError as error:
        # Consul has accepted it, and its proxies may reject calls with it.
        scope = replace(scope, is_mandatory=scope.is_mandatory or name in FILTERS)
        return PlannedExtension(name, scope, name, problem=str(error))
    digest = digest_of(encode([name, _decisive(arguments)]), _DIGEST_BYTES)
    return PlannedExtension(name, scope, digest, arguments)


def _decisive(value: object) -> object:
    """Empty fields are left out, so that a release with a further argument gets the same digest."""
    if isinstance(value, list):
        return list(map(_decisive, value))
    if not isinstance(value, Struct):
        return value
    fields = ((name, _decisive(item)) for name, item in asdict(value).items())
    return {name: item for name, item in fields if item and name not in _TUNING + _OF_SCOPE}
