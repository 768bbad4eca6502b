"""Collects what the Envoy extensions of a proxy depend on. Import it only if the proxy has some.

A proxy asks for its extensions itself. The agent's copy in the registration can be switched off, or go stale
when a token is deleted. The extensions in an upstream's discovery chain are never read.
"""

from collections.abc import Sequence
from copy import replace

from proconsul.domain.catalog.types import EnvoyExtension, NodeService, Upstream
from proconsul.domain.mesh.config_entries.extensions.arguments import ExtensionCallee
from proconsul.mesh.envoy.extensions.plan import ExtensionPlan, PlannedExtension, select_extensions
from proconsul.mesh.envoy.upstreams import ResolvedUpstream
from proconsul.mesh.proxycfg import fetch
from proconsul.mesh.proxycfg.destinations import destination_filter, keep_all
from proconsul.mesh.proxycfg.environment import ProxyEnvironment
from proconsul.mesh.proxycfg.inputs import ProxyInputs
from proconsul.mesh.proxycfg.upstreams import Upstreams
from proconsul.util.steps import Steps


def plan_extensions(
    proxy: NodeService,
    service: str,
    central: fetch.CentralSettings,
    agent: ProxyEnvironment,
    inputs: ProxyInputs,
) -> Steps[ExtensionPlan | None]:
    """Returns None if no extension concerns the proxy of `service`."""
    wanted = central.extensions or proxy.proxy.envoy_extensions or []
    selected = yield from inputs.derive(0, _select, wanted, proxy.kind, inputs.envoy_version)
    trust = inputs.get(fetch.trust)
    permitted = destination_filter(proxy, agent, inputs) if proxy.is_gateway else keep_all
    extensions = []
    upstreams = {}
    for extension in selected:
        callee = extension.arguments.callee if extension.arguments else None
        if callee and callee.target.service.name == service:
            continue  # Each call would cause another one.
        extensions.append(extension)
        if callee and callee.target.service.name and trust:
            collector = Upstreams(inputs, agent, trust, permitted=permitted)
            if upstream := _resolve(collector, callee, proxy.proxy.mesh_gateway.mode):
                upstreams[extension.digest] = upstream
    if not extensions:
        return None
    return ExtensionPlan(service, central.protocol, tuple(extensions), upstreams)


def _select(
    extensions: Sequence[EnvoyExtension], kind: str, envoy_version: tuple[int, ...]
) -> Steps[list[PlannedExtension]]:
    yield
    return list(select_extensions(extensions, kind, envoy_version))


def _resolve(collector: Upstreams, callee: ExtensionCallee, mode: str) -> ResolvedUpstream | None:
    """The callee gets clusters of its own, so that no upstream of the registration can replace it.

    A filter calls a single cluster, so the chain is compiled for TCP, without routers and splitters.
    """
    wanted = Upstream(destination_name=callee.target.service.name, config={"protocol": "tcp"})
    if (upstream := collector.collect(wanted, mode)) is None:
        return None
    prefix = f"extension-{callee.protocol}"
    chain = replace(upstream.chain, protocol=callee.protocol, customization_hash=prefix)
    return ResolvedUpstream(chain, upstream.targets)
