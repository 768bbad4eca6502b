"""`services register` and `services deregister`, from flags or from configuration files."""

from collections.abc import Sequence

from proconsul.cli.command import NAMESPACED_FLAGS, command, connect, err, out, pairs
from proconsul.client.models import ServiceAddress, ServiceDefinition
from proconsul.config.goflags import Parsed, int_flag, string_flag, strings_flag
from proconsul.domain.catalog.addresses import address_problem
from proconsul.util.address import is_ip
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.errors import ConfigError
lazy from proconsul.config.load import load_config


def _from_files(paths: Sequence[str]) -> list[ServiceDefinition]:
    flags = [part for path in paths for part in ("-config-file", path)]
    with error_prefix("Error", ConfigError):
        loaded = load_config(["-dev", *flags])
    for warning in loaded.warnings:
        err(warning)
    if not loaded.config.service_definitions:
        err(f"Nothing to do: no service is defined in {', '.join(paths)}")
    if loaded.config.check_definitions:
        err("Warning: A check outside of a service's block is ignored: move it into the service")
    return [ServiceDefinition.from_raw(dict(body)) for body in loaded.config.service_definitions]


@command(
    string_flag("address", "Address of the service."),
    string_flag("id", "ID of the service. Default: its name."),
    string_flag("kind", "Kind of the service, such as mesh-gateway."),
    strings_flag("meta", "Metadata, as key=value. May be given several times."),
    string_flag("name", "Name of the service."),
    int_flag("port", "Port of the service."),
    string_flag("socket", "Path of the service's Unix socket, instead of address and port."),
    strings_flag("tag", "A tag. May be given several times."),
    strings_flag("tagged-address", "A tagged address, as key=host:port. May be repeated."),
    *NAMESPACED_FLAGS,
    usage="[options] [FILE...]",
)
def register(parsed: Parsed) -> None:
    """Registers services with the local agent, from configuration files (HCL or JSON) or
    from options. They stay until they are deregistered.

    $ proconsul services register web.json
    $ proconsul services register -name=web -port=8080 -tag=v2
    """
    if not parsed.args and not parsed["name"]:
        raise CommandError("Service registration requires at least one argument or flags.")
    if parsed.args and parsed["name"]:
        raise CommandError("Service registration requires arguments or -id, not both.")
    bodies = _from_files(parsed.args) if parsed.args else [_from_flags(parsed)]
    # An agent of Consul would accept them, and ours only refuses one at a time.
    for body in bodies:
        tagged = {tag: row.address for tag, row in body.tagged_addresses.items()}
        if problem := address_problem(body.address, tagged):
            raise CommandError(problem.reason)
    client = connect(parsed, as_root=False)
    for body in bodies:
        with error_prefix(f'Error registering service "{body.name}"'):
            client.agent.register_service(body=body)
        out(f"Registered service: {body.name}")


def _from_flags(parsed: Parsed) -> ServiceDefinition:
    meta = pairs(parsed["meta"], "meta")
    tagged = pairs(parsed["tagged-address"], "tagged-address")
    service = ServiceDefinition(
        kind=parsed["kind"],
        id=parsed["id"],
        name=parsed["name"],
        address=parsed["address"],
        port=parsed["port"],
        socket_path=parsed["socket"],
        tags=parsed["tag"],
        meta=meta,
        tagged_addresses={name: _address(text) for name, text in tagged.items()},
    )
    # Consul's agents refuse the fields that they do not know, even empty ones.
    return ServiceDefinition.from_raw({key: value for key, value in service.raw.items() if value})


def _address(text: str) -> ServiceAddress:
    host, colon, port = text.rpartition(":")
    if not colon or is_ip(text):
        return ServiceAddress(address=text, port=0)
    try:
        return ServiceAddress(address=host.strip("[]"), port=int(port))
    except ValueError:
        raise CommandError(f"Invalid Tagged Address: {text}") from None


@command(string_flag("id", "ID of the service."), *NAMESPACED_FLAGS, usage="[options] [FILE...]")
def deregister(parsed: Parsed) -> None:
    """Removes services from the agent that they were registered with.

    $ proconsul services deregister -id=web
    $ proconsul services deregister web.json
    """
    if not parsed.args and not parsed["id"]:
        raise CommandError("Service deregistration requires at least one argument or -id.")
    if parsed.args and parsed["id"]:
        raise CommandError("Service deregistration requires arguments or -id, not both.")
    bodies = _from_files(parsed.args) if parsed.args else [ServiceDefinition(id=parsed["id"])]
    client = connect(parsed)
    for body in bodies:
        name = body.id or body.name
        with error_prefix(f'Error deregistering service "{name}"'):
            client.agent.deregister_service(name)
        out(f"Deregistered service: {name}")
