"""Reports bindings as the conditions of Consul's statuses (`api/config_entry_status.go`).

Types and reasons are Consul's, because its clients accept no others. The messages of failures are
ours, and name the remedy. The conditions have no transition times: the leader adds them.

    fault                                    effect                         condition
    an HTTP backend has the protocol tcp     its share gets 500             InvalidDiscoveryChain, but Bound
                                                                            if there is another backend
    a TCP backend has another protocol       the route is not attached      InvalidDiscoveryChain and
                                                                            FailedToBind
    Consul has stored an invalid route       it is not attached             the same
    no listener has the route's section,     it is not attached to that     FailedToBind or GatewayNotFound
      protocol or hostname                   parent
    a certificate is missing                 the listener uses its others,  InvalidCertificateRef
                                             or is closed
    a JWT provider is missing                its tokens are refused         JWTProvidersNotFound or
                                                                            InvalidJWTProviderRef
    two routes claim a TCP listener          it is closed, since either     RouteConflict
                                             service could be wrong

If an invalid route demands a JWT, all requests that it might match get 500.
"""

from collections.abc import Iterable, Mapping

from proconsul.domain.mesh.config_entries.api_gateway import API_GATEWAY, APIGatewayConfigEntry
from proconsul.domain.mesh.config_entries.status import ResourceReference, StatusCondition
from proconsul.domain.mesh.edge.binding import (
    BACKEND_PROTOCOLS,
    LISTENER_PROTOCOLS,
    CheckedRoute,
    GatewayBinding,
    ListenerBinding,
    backends_of,
    selects,
    shared_hostnames,
)
from proconsul.util.goquote import go_quote as quote
from proconsul.util.refusal import Refusal

ACCEPTED = "Accepted"
BOUND = "Bound"
CONFLICTED = "Conflicted"
RESOLVED_REFS = "ResolvedRefs"

_WHOLE_ENTRY = ResourceReference()
_NAMES_SHOWN_MAX = 5

type _Statement = tuple[bool, str, str]
"""A condition's status, reason and message."""


def gateway_conditions(binding: GatewayBinding) -> list[StatusCondition]:
    """Returns `Accepted`, then `Conflicted` for each listener, then `ResolvedRefs` for each."""
    conditions = [_condition(ACCEPTED, _WHOLE_ENTRY, _gateway_acceptance(binding))]
    for condition_type, evaluate in ((CONFLICTED, _conflict), (RESOLVED_REFS, _resolution)):
        for bound in sorted(binding.listeners, key=lambda bound: bound.listener.name):
            resource = ResourceReference(API_GATEWAY, binding.gateway.name, bound.listener.name)
            conditions.append(_condition(condition_type, resource, evaluate(bound)))
    return conditions


def route_conditions(
    route: CheckedRoute, gateways: Mapping[str, APIGatewayConfigEntry]
) -> list[StatusCondition]:
    """Returns `Accepted`, then `Bound` for each parent. `gateways` are those that exist, by name."""
    conditions = [_condition(ACCEPTED, _WHOLE_ENTRY, _route_acceptance(route))]
    for parent in dict.fromkeys(route.entry.parents or ()):
        statement = _attachment(route, parent, gateways.get(parent.name))
        conditions.append(_condition(BOUND, parent, statement))
    return conditions


def is_failure(condition: StatusCondition) -> bool:
    """Returns True if the condition reports something that an operator has to fix."""
    return (condition.status == "True") == (condition.type == CONFLICTED)


def _condition(
    condition_type: str, resource: ResourceReference, statement: _Statement
) -> StatusCondition:
    status, reason, message = statement
    return StatusCondition(condition_type, str(status), reason, message, resource)


def _gateway_acceptance(binding: GatewayBinding) -> _Statement:
    """As in the specification, a gateway is accepted while any of its listeners is valid."""
    listeners = binding.listeners
    are_invalid = [bound.lacks_certificate or bound.missing_jwt_providers for bound in listeners]
    if not listeners or not all(are_invalid):
        return True, ACCEPTED, "gateway is valid"
    if any(bound.lacks_certificate for bound in listeners):
        return False, "InvalidCertificates", "gateway references invalid certificates"
    return False, "InvalidJWTProviders", "gateway references invalid JWT providers"


def _conflict(bound: ListenerBinding) -> _Statement:
    if not bound.is_conflicted:
        return False, "NoConflict", "listener has no route conflicts"
    routes = _list_names(attachment.route.entry.name for attachment in bound.attachments)
    return True, "RouteConflict", f"a TCP listener serves a single route: keep one of {routes}"


def _resolution(bound: ListenerBinding) -> _Statement:
    if bound.missing_certificates:
        names = _list_names(certificate.name for certificate in bound.missing_certificates)
        return False, "InvalidCertificateRef", f"certificate {names} not found"
    if bound.lacks_certificate:
        return False, "InvalidCertificateRef", "listener has TLS settings: add Certificates to them"
    if bound.missing_jwt_providers:
        return False, "InvalidJWTProviderRef", _describe_providers(bound.missing_jwt_providers)
    return True, RESOLVED_REFS, "resolved refs"


def _route_acceptance(route: CheckedRoute) -> _Statement:
    if not backends_of(route.entry):
        message = "route must target at least one upstream service"
        return False, "NoUpstreamServicesTargeted", message
    if route.problem is not None:
        # Consul has no better reason for an entry that is invalid in itself.
        return False, "InvalidDiscoveryChain", f"route is invalid: {route.problem}"
    if route.invalid_backends:
        protocols = " or ".join(BACKEND_PROTOCOLS[route.entry.KIND])
        message = (
            "route protocol does not match targeted service protocol: set Protocol to "
            f"{protocols} in the service-defaults of {_list_names(route.invalid_backends)}"
        )
        return False, "InvalidDiscoveryChain", message
    if route.conflicts:
        return False, "InvalidDiscoveryChain", f"route {route.conflicts[0].describe()}"
    return True, ACCEPTED, "route is valid"


def _attachment(
    route: CheckedRoute, parent: ResourceReference, gateway: APIGatewayConfigEntry | None
) -> _Statement:
    if gateway is None:
        return False, "GatewayNotFound", "gateway was not found"
    if obstacle := _find_obstacle(route, parent, gateway):
        message = f"failed to bind route to gateway {gateway.name}: {obstacle.reason}"
        return False, "FailedToBind", message
    if route.missing_jwt_providers:
        return False, "JWTProvidersNotFound", _describe_providers(route.missing_jwt_providers)
    return True, BOUND, "successfully bound route"


def _find_obstacle(
    route: CheckedRoute, parent: ResourceReference, gateway: APIGatewayConfigEntry
) -> Refusal | None:
    """Returns why no call can take the route through this parent, or None."""
    if not route.valid_backends:
        return Refusal("route has not been accepted")
    protocol = LISTENER_PROTOCOLS[route.entry.KIND]
    listeners = [
        listener
        for listener in gateway.listeners or ()
        if selects(parent, gateway.name, listener) and listener.route_protocol == protocol
    ]
    if not listeners:
        named = f" named {quote(parent.section_name)}" if parent.section_name else ""
        return Refusal(f"it has no {protocol} listener{named}")
    if not any(shared_hostnames(listener, route.entry) for listener in listeners):
        hostnames = _list_names({listener.hostname for listener in listeners})
        return Refusal(f"none of the route's hostnames matches {hostnames}")
    return None


def _describe_providers(missing: Iterable[str]) -> str:
    return f"jwt-provider {_list_names(missing)} not found, so its tokens are refused"


def _list_names(names: Iterable[str]) -> str:
    ordered = sorted(names)
    shown = ", ".join(map(quote, ordered[:_NAMES_SHOWN_MAX]))
    hidden = len(ordered) - _NAMES_SHOWN_MAX
    return f"{shown} and {hidden} more" if hidden > 0 else shown
