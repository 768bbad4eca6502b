"""`connect expose` adds a service to an ingress gateway, and allows the gateway to call it.

It follows Consul's command/connect/expose. It has nothing to do with the `expose` block of a proxy.
"""

from proconsul.cli import arrival
from proconsul.cli.command import API_FLAGS, command, connect, out
from proconsul.cli.mesh.intention_names import Finder, refuse_mistakes
from proconsul.cli.mesh.primary import in_primary
from proconsul.client import Client
from proconsul.client.models import (
    IngressGatewayConfigEntry,
    IngressListener,
    IngressService,
    Intention,
)
from proconsul.config.goflags import Parsed, int_flag, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix

_KIND = "ingress-gateway"


@command(
    string_flag("ingress-gateway", "(Required) Service name of the ingress gateway."),
    string_flag("service", "(Required) Name of the service to expose."),
    int_flag("port", "(Required) Port of the gateway's listener."),
    string_flag("protocol", "Protocol of the service: tcp, http, http2 or grpc.", "tcp"),
    strings_flag("host", "A host name that leads to the service. May be given several times."),
    arrival.WAIT_FLAG,
    *API_FLAGS,
)
def run(flags: Parsed) -> int:
    """Makes a service of the mesh available at a port of an ingress gateway. It
    updates the gateway's config entry, and sets up an intention that allows it.

    $ proconsul connect expose -service web -ingress-gateway ingress -port 8080
    """
    service = _name(flags, "service", "A service name")
    gateway = _name(flags, "ingress-gateway", "An ingress gateway service")
    if not flags["port"]:
        raise UsageError("A port must be provided via the -port flag.")
    client = connect(flags)
    refuse_mistakes(client, Intention(source_name=gateway, destination_name=service))
    primary = in_primary(client)
    entry = IngressGatewayConfigEntry(kind=_KIND, name=gateway)
    entry.raw.update(primary.config.get(_KIND, gateway) or {})
    listener = _listener(entry, flags["port"], flags["protocol"])
    exposed = next((known for known in listener.services if known.name == service), None)
    if exposed is None:
        exposed = IngressService(name=service)
        listener.services.append(exposed)
    else:
        out(f'Updating service definition for "{service}" on listener with port {flags["port"]}')
    exposed.raw["Hosts"] = flags["host"] or None  # Consul stores null, not an empty list
    with error_prefix("Error writing ingress config entry"):
        is_written = client.config.put(entry, cas=entry.modify_index)
    if not is_written:
        raise CommandError(
            "Ingress config entry was changed while attempting to update, please try again."
        )
    out(f'Successfully updated config entry for ingress service "{gateway}"')
    with error_prefix("Error creating intention"):
        _allow(client, primary, gateway, service)
    return arrival.await_on_request(flags, client, arrival.ENTRIES)


def _name(flags: Parsed, flag: str, what: str) -> str:
    name = str(flags[flag]).removeprefix("default/")
    if not name:
        raise UsageError(f"{what} must be given via the -{flag} flag.")
    if "/" in name:
        raise UsageError(f'-{flag}: "default" is the only namespace, so leave it out')
    return name


def _listener(entry: IngressGatewayConfigEntry, port: int, protocol: str) -> IngressListener:
    """Returns the entry's listener for a port, and adds it if there is none."""
    found = next((listener for listener in entry.listeners if listener.port == port), None)
    if found is None:
        found = IngressListener(port=port, protocol=protocol)
        entry.listeners.append(found)
    if found.protocol.lower() != protocol.lower():
        raise CommandError(
            f"Listener on port {port} already configured with conflicting protocol"
            f' "{found.protocol}"'
        )
    return found


def _allow(client: Client, primary: Client, gateway: str, service: str) -> None:
    """An intention with permissions stays, because replacing it would allow more than its author wanted."""
    known = Finder(primary).find(gateway, service)
    pair = f'"{gateway}" -> "{service}"'
    if known is None:
        client.intention.create(source_name=gateway, destination_name=service, action="allow")
    elif known.action != "deny":
        out(f"Intention already exists for {pair}")
        return
    elif known.id:
        client.intention.update_by_id(known.id, cas=known.modify_index, action="allow", body=known)
    else:
        raise CommandError(f"the service-intentions entry of {service} denies {gateway}: edit it")
    out(f"Successfully set up intention for {pair}")
