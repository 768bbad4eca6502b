"""Applies the extensions of a proxy to its finished resources.

Resources are immutable bytes, and the results are cached for this proxy alone, so no other proxy sees a
change. Only Envoy knows whether it accepts a script or a value, and after a refusal it would keep the old
resource. So each changed resource has fallbacks: first without the optional extensions, and then closed.

Hooks in the builders would not work, since proxies share their results, and hand-written listeners have no
builder. Envoy does not say which filter it refuses, so all optional extensions of a resource are left out
together. `ext-authz` is never optional. The old listener serves until an extension is ready, which includes
up to two minutes for the download of a Wasm module.
"""

from collections.abc import Iterator, Sequence
from copy import replace

from envoy.config.cluster.v3.cluster_pb2 import Cluster
from envoy.config.endpoint.v3.endpoint_pb2 import ClusterLoadAssignment
from envoy.config.listener.v3.listener_pb2 import Listener
from envoy.config.route.v3.route_pb2 import RouteConfiguration
from google.protobuf.message import Message

from proconsul.domain.mesh.config_entries.extensions.arguments import (
    ExtensionArguments,
    ExtensionCallee,
)
from proconsul.domain.mesh.config_entries.extensions.property_override import (
    OverrideArguments,
    PropertyPatch,
)
from proconsul.mesh.envoy import clusters
from proconsul.mesh.envoy.assembly import Assembly, Part
from proconsul.mesh.envoy.endpoints import ClusterEndpoint
from proconsul.mesh.envoy.extensions.chains import close_listener, extend_chains
from proconsul.mesh.envoy.extensions.filters import addition_of
from proconsul.mesh.envoy.extensions.patches import PATCHED_TYPES, apply_patch, check_patches
from proconsul.mesh.envoy.extensions.plan import ExtensionPlan, PlannedExtension
from proconsul.mesh.envoy.extensions.roles import ResourceRole, SidecarRoles, gateway_role
from proconsul.mesh.envoy.names import entry_cluster
from proconsul.mesh.envoy.options import ProxyOptions, apply_options
from proconsul.mesh.envoy.resources import TYPE_PREFIX, ResourceSet, XdsResource, encode
from proconsul.mesh.envoy.sidecar import SidecarSnapshot
from proconsul.mesh.envoy.upstreams import add_clusters

_MESSAGES = {TYPE_PREFIX + type_.DESCRIPTOR.full_name: type_ for type_ in PATCHED_TYPES.values()}
_REFUSED = "Envoy has refused the result, for a reason that is in the agent's log"


def check_arguments(arguments: ExtensionArguments) -> None:
    """Raises ValueError if parsed arguments do not fit Envoy's types."""
    if isinstance(arguments, OverrideArguments):
        check_patches(arguments)
    else:
        addition_of(arguments, "", is_mandatory=True)


def apply_extensions(
    resources: ResourceSet,
    snapshot: object,
    plan: ExtensionPlan,
    options: ProxyOptions,
    assembly: Assembly,
) -> ResourceSet:
    """Returns the resources with the extensions. Use an assembly of its own, and not the event loop."""
    extensions = [_prepare(assembly, extension, plan) for extension in plan.extensions]
    callees = apply_options(ResourceSet.of(assembly.resources), options, Assembly())
    assembly.resources = list(_all_of(callees))
    assembly.problems += resources.problems
    role_of = (
        SidecarRoles(snapshot, plan.protocol).role_of
        if isinstance(snapshot, SidecarSnapshot)
        else gateway_role
    )
    for resource in _all_of(resources):
        role = role_of(resource)
        if not role.direction or resource.type_url not in _MESSAGES:
            assembly.resources.append(resource)
            continue
        name = f"{_MESSAGES[resource.type_url].__name__} {resource.name}"
        result = assembly.share(name, None, _with_fallbacks, resource, role, extensions)
        assembly.resources.append(result or _closed(resource))
        assembly.problems += result.problems if result else ()
    return assembly.finish()


def _all_of(resources: ResourceSet) -> Iterator[XdsResource]:
    return (resource for by_name in resources.by_type.values() for resource in by_name.values())


def _prepare(
    assembly: Assembly, extension: PlannedExtension, plan: ExtensionPlan
) -> PlannedExtension:
    """Adds the clusters of the extension's callee. Returns it with their name, or as failed."""
    if extension.arguments is None:
        return extension
    try:
        check_arguments(extension.arguments)
    except ValueError as error:
        return extension.failed(error)
    if (callee := extension.arguments.callee) is None:
        return extension
    if callee.target.uri:
        host, port = callee.target.address
        cluster = f"extension_{callee.protocol}_{host}_{port}".replace(".", "_").replace(":", "_")
        assembly.add(cluster, _local_cluster, cluster, callee)
    elif upstream := plan.upstreams.get(extension.digest):
        cluster = entry_cluster(upstream.chain, upstream.chain.start_node)
        add_clusters(assembly, plan.service, upstream)
    else:
        service = callee.target.service.name
        return extension.failed(f"{service} cannot be resolved: give the proxy service:read on it")
    return replace(extension, cluster=cluster)


def _local_cluster(name: str, callee: ExtensionCallee) -> Part:
    host, port = callee.target.address
    yield clusters.local_cluster(
        name=name,
        endpoint=ClusterEndpoint(host, port),
        connect_timeout_s=callee.target.timeout_ns / 1e9,
        protocol=callee.protocol,
    )


def _with_fallbacks(
    resource: XdsResource, role: ResourceRole, extensions: Sequence[PlannedExtension]
) -> XdsResource:
    """The resource's own fallbacks come first, since they may be the remedy, and get the extensions too."""
    bases = [resource]
    while fallback := bases[-1].fallback:
        bases.append(fallback)
    first, effective = _extend(resource, role, extensions)
    if not effective:
        return replace(resource, problems=first.problems)
    variants = [first, *(_extend(base, role, extensions)[0] for base in bases[1:])]
    mandatory = [row for row in extensions if row.scope.is_mandatory]
    if optional := [row for row in effective if not row.scope.is_mandatory]:
        variants += (_lacking(_extend(base, role, mandatory)[0], optional) for base in bases)
    if len(optional) < len(effective):
        variants.append(_lacking(_closed(bases[-1]), effective))
    result = variants.pop()
    for variant in reversed(variants):
        result = replace(variant, fallback=result)
    return result


def _extend(
    resource: XdsResource, role: ResourceRole, extensions: Sequence[PlannedExtension]
) -> tuple[XdsResource, list[PlannedExtension]]:
    """Returns the new resource, and the extensions that have changed it."""
    message = _MESSAGES[resource.type_url].FromString(resource.body)
    problems: list[str] = []
    effective = []
    for extension in extensions:
        before = encode(message)
        if isinstance(extension.arguments, OverrideArguments):
            for patch in extension.arguments.patches:
                if _selects(patch, role):
                    apply_patch(message, patch)
        elif isinstance(message, Listener) and extension.scope.direction == role.direction:
            reasons = sorted(extend_chains(message, extension, role.protocols))
            problems += (_describe(extension, resource, reason) for reason in reasons)
        if encode(message) != before:
            effective.append(extension)
    result = XdsResource.of(resource.name, message)
    return replace(result, problems=tuple(problems)), effective


def _selects(patch: PropertyPatch, role: ResourceRole) -> bool:
    wanted = patch.resource_filter
    has_service = any(service.name in role.services for service in wanted.services)
    return wanted.traffic_direction == role.direction and (has_service or not wanted.services)


def _lacking(resource: XdsResource, extensions: Sequence[PlannedExtension]) -> XdsResource:
    problems = (_describe(extension, resource, _REFUSED) for extension in extensions)
    return replace(resource, problems=(*resource.problems, *problems))


def _describe(extension: PlannedExtension, resource: XdsResource, reason: str) -> str:
    consequence = ", which denies the calls that need it" if extension.scope.is_mandatory else ""
    return f"the extension {extension.name} is left out of {resource.name}{consequence}: {reason}"


def _closed(resource: XdsResource) -> XdsResource:
    """Returns a resource of the same name through which no call passes."""
    message: Message = _MESSAGES[resource.type_url].FromString(resource.body)
    match message:
        case Listener():
            close_listener(message)
        case ClusterLoadAssignment():
            message = ClusterLoadAssignment(cluster_name=resource.name)
        case Cluster():
            message = Cluster(name=resource.name)
        case _:
            message = RouteConfiguration(name=resource.name)
    return XdsResource.of(resource.name, message)
