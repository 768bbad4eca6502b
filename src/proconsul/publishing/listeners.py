"""The `api-gateway` entry of the edge. Operators may edit it: only listeners and certificates are added."""

from collections.abc import Iterable, Sequence
from copy import replace

from proconsul.domain.enrolment.machines import EDGE_SERVICE
from proconsul.domain.mesh.config_entries.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
)
from proconsul.domain.mesh.config_entries.status import ResourceReference
from proconsul.domain.mesh.edge.hostnames import hostname_covers, listener_pattern
from proconsul.domain.mesh.edge.published import MARK
from proconsul.publishing.changes import StoredEntries, foreign_entry, is_same
from proconsul.util.defaults import EDGE_HTTP_PORT, EDGE_HTTPS_PORT

HTTP = "http"
HTTPS = "https"
_USUAL = {
    HTTP: APIGatewayListener(name=HTTP, port=EDGE_HTTP_PORT, protocol="http"),
    HTTPS: APIGatewayListener(name=HTTPS, port=EDGE_HTTPS_PORT, protocol="http"),
}
_EMPTY = APIGatewayConfigEntry(name=EDGE_SERVICE, meta=MARK)


def edge_gateway(stored: StoredEntries) -> APIGatewayConfigEntry:
    """Returns the stored entry, or one without listeners."""
    return stored.get(APIGatewayConfigEntry, EDGE_SERVICE) or _EMPTY


def listener_of(gateway: APIGatewayConfigEntry, name: str) -> APIGatewayListener:
    """Returns the listener `HTTP` or `HTTPS`, or the one that would be added."""
    return next((row for row in gateway.listeners or () if row.name == name), _USUAL[name])


def references_of(gateway: APIGatewayConfigEntry) -> list[ResourceReference]:
    """Returns the certificates of the listener `HTTPS`."""
    return listener_of(gateway, HTTPS).tls.certificates or []


def check_listener(gateway: APIGatewayConfigEntry, hosts: Iterable[str]) -> None:
    """Raises `CommandError` if an operator's listeners keep `HTTPS` from serving these hosts."""
    for listener in gateway.listeners or ():
        if listener.name != HTTPS:
            continue
        has_hosts = all(hostname_covers(listener_pattern(listener), host) for host in hosts)
        if not (has_hosts and listener.route_protocol == "http" and listener.tls.certificates):
            raise foreign_entry(
                gateway, f"its listener {HTTPS} must serve HTTP with TLS for this host"
            )


def with_certificates(
    gateway: APIGatewayConfigEntry, references: Sequence[ResourceReference]
) -> APIGatewayConfigEntry:
    """Returns the entry with both listeners, and with these certificates at `HTTPS`."""
    assert references, "a listener without certificates would serve plain text"
    listeners = {listener.name: listener for listener in gateway.listeners or ()}
    is_new = HTTPS not in listeners  # Otherwise an operator may have closed the plain port.
    if is_new and all(listener.port != EDGE_HTTP_PORT for listener in listeners.values()):
        listeners.setdefault(HTTP, _USUAL[HTTP])
    secure = listener_of(gateway, HTTPS)
    listeners[HTTPS] = replace(secure, tls=replace(secure.tls, certificates=list(references)))
    return replace(gateway, listeners=list(listeners.values()))


def is_unedited(gateway: APIGatewayConfigEntry) -> bool:
    """Returns True if the entry has only generated settings, whatever its certificates are."""
    references = references_of(gateway)
    return bool(references) and is_same(gateway, with_certificates(_EMPTY, references))
