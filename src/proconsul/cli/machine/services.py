"""`services add`, `remove` and `names`: an application's token, registration and sidecar.

See docs/design/certificates.md.
"""

import re
from copy import replace
from ipaddress import ip_address

from proconsul.cli.command import JSON_FLAG, command, out, out_result
from proconsul.cli.machine import added_service
from proconsul.cli.machine.external_flags import EXTERNAL_FLAGS, external_target, omitted_tls
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.cli.reports import only_argument
from proconsul.cli.timeout_flag import TIMEOUT_FLAG, timeout_ms
from proconsul.config.goflags import (
    Parsed,
    bool_flag,
    duration_flag,
    string_flag,
    strings_flag,
    uint_flag,
)
from proconsul.domain.catalog.validate import check_service_meta
from proconsul.domain.enrolment.declarations import is_option_key
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.enrolment.namesakes import SEPARATE, SHARED
from proconsul.domain.mesh.local_listeners import NAME_PORT, NAMES_NETWORK
from proconsul.domain.mesh.service_options import NO_CHECK, PROTOCOLS, RESERVED_META, name_problem
from proconsul.host.drain import waiting
from proconsul.host.installed import checked_folder
from proconsul.host.services import (
    declared,
    definition,
    hosts_file,
    lifecycle,
    moving,
    shared_envoy,
    sidecar,
)
from proconsul.host.services.definition import LOOPBACK, DeclaredUpstream
from proconsul.host.services.planning import InstanceRequest
from proconsul.util.command_errors import UsageError
from proconsul.util.goduration import format_duration

_INSTANCE_FLAGS = {
    "port",
    "address",
    "check",
    "check-interval",
    "upstream",
    "upstream-bind",
    "tag",
    "meta",
    "external",
    "timeout",
}


@command(
    uint_flag(
        "port", "The port at which the application listens. Without it, the program only calls."
    ),
    string_flag("address", "The application's IP address, as in a container. Default: 127.0.0.1."),
    string_flag("id", "The ID of this instance, if the machine runs several. Default: NAME."),
    string_flag(
        "check", "The path of an HTTP check, such as /health, or none. Default: a TCP check."
    ),
    duration_flag("check-interval", "How often the check runs, from 1s to 24h.", 5.0),
    strings_flag(
        "upstream",
        "A service that it calls, as NAME, NAME.DATACENTER or NAME.PEER.peer, optionally with :PORT."
        " NAME.mesh.consul:PORT sets only the port of its host name. One of these ports is required for"
        " a service that is in a branch, or is not registered yet. If another service of this machine"
        " has that host name, give NAME.from.ID. /PORT after the name selects a device's port, as in"
        " hmi.shop7/5900. May be repeated.",
    ),
    string_flag(
        "upstream-bind",
        "A further IP address at which the upstreams listen, such as that of a container's bridge."
        " Every host that reaches it can call them as this service.",
    ),
    strings_flag(
        "allow-user",
        "The name or ID of a user who may call it and its upstreams, besides system users and the users of"
        " sudo and of the application. * allows all. May be repeated, and replaces the present list.",
    ),
    uint_flag(
        "name-port",
        "The port at which new callers reach NAME.mesh.consul. Default: the present one, or else -port.",
    ),
    *EXTERNAL_FLAGS,
    TIMEOUT_FLAG,
    strings_flag("tag", "A tag of the instance. May be repeated."),
    strings_flag("meta", "Metadata of the instance, as KEY=VALUE. May be repeated."),
    string_flag(
        "protocol",
        f"The protocol of all instances: {', '.join(PROTOCOLS)}. Without it, proxy-defaults"
        " decide, or else it is tcp.",
    ),
    bool_flag(SHARED, "The name is the same service in other datacenters, and calls fail over."),
    bool_flag(
        SEPARATE, "The name is another service in other datacenters, and no call fails over."
    ),
    bool_flag("dry-run", "Print the files, and change nothing."),
    duration_flag("wait", "How long to wait until the service works. 0 does not wait.", 60.0),
    DIR_FLAG,
    JSON_FLAG,
    usage="NAME [options]",
)
def add(parsed: Parsed) -> None:
    """Puts an application of this machine into the mesh, also after reboots. It gets a
    token, registers the service with a check, starts its sidecar, and prints the
    addresses at which the application reaches its upstreams. Run it as root. The
    machine needs the name from its invitation or from "proconsul machines grant".

    $ proconsul services add -port 8080 -check /health api
    $ proconsul services add -port 3000 -upstream api -upstream db.dc2:5432 web

    web then calls api.mesh.consul:8080. A program that only calls needs no port:

    $ proconsul services add -upstream db report

    The firewall keeps other login users from its port and upstreams. To let one of them call:

    $ proconsul services add -allow-user ada report

    For a container, give its address and that of its bridge:

    $ proconsul services add -port 80 -address 172.18.0.2 -upstream-bind 172.18.0.1 -upstream db shop

    For a device, a database or an API that runs no agent, this machine forwards the calls.
    All such services share one Envoy:

    $ proconsul services add -external 192.0.2.7:502 -protocol tcp -check-interval 5m plc
    $ proconsul services add -external 192.0.2.8:80,5900-5903 -protocol http hmi
    $ proconsul services add -external db.example.com:5432 -protocol tcp db
    $ proconsul services add -external cache.example.com:6380 -tls cache

    If another datacenter has the name, say whether it is the same service:

    $ proconsul services add -port 5432 -protocol tcp -separate db

    With -id, a new version runs beside the old one, with a sidecar of its own:

    $ proconsul services add -id api-v2 -port 8081 -check /health api

    Repeat it with all options to change the service, or with none to repair it.
    Its TLS options, its users and your own edits of its file stay. If an option
    contradicts an edit, the command names it and changes nothing:

    $ proconsul services add web
    """
    request = _request(parsed)
    with machine_errors(f"Error adding {request.name}"):
        machine = lifecycle.load_machine(directory_of(parsed))
        request = replace(request, upstreams=_upstreams(parsed, machine.config.domain, request))
        if parsed["dry-run"]:
            planned = lifecycle.preview(machine, request, out, parsed["allow-user"])
            files = {str(path): text for path, text in planned.items()}
            listed = "\n".join(f"# {path}\n{text}" for path, text in files.items())
            out_result(parsed, {"DryRun": True, "Files": files}, listed)
            return
        service = lifecycle.add(machine, request, out, parsed["allow-user"])
        added_service.finish(machine, service, parsed["wait"])
    out_result(parsed, added_service.document(machine, service))


@command(
    duration_flag("timeout", "How long to wait for the open calls to end.", waiting.TIMEOUT_S),
    bool_flag("force", "Cut the calls that are still open after -timeout."),
    DIR_FLAG,
    JSON_FLAG,
    usage="NAME|ID [options]",
)
def remove(parsed: Parsed) -> None:
    """Drains and deregisters a service from "proconsul services add", stops its sidecar,
    and deletes its files and its token. The machine keeps its grant. Run it as root.
    An instance that was added with -id is removed by that ID. If calls to it are still
    open after the wait, it stays drained, and the exit status is 1. The application's own
    calls to its upstreams end with the sidecar. The command also forgets a service of this
    machine's predecessor that you do not want to restore.

    $ proconsul services remove web
    $ proconsul services remove -force -timeout 5s db
    """
    name = _name(parsed)
    if parsed["timeout"] < 0:
        raise UsageError("-timeout must not be negative")
    with machine_errors(f"Error removing {name}"):
        machine = lifecycle.load_machine(directory_of(parsed))
        service = definition.read(definition.path_of(machine.folder, name))
        lifecycle.remove(machine, name, out, timeout_s=parsed["timeout"], is_forced=parsed["force"])
        is_shared = service and service.shared_envoy
        is_needed = is_shared and (
            shared_envoy.members(machine) or declared.read_state(machine).served
        )
    out_result(
        parsed,
        {"Service": name},
        f"==> Removed {name}" + ("" if machine.has_units or is_needed else ". Stop its sidecar"),
    )


@command(DIR_FLAG, JSON_FLAG, usage="NAME|ID [options]")
def move(parsed: Parsed) -> None:
    """Moves an external service from a sidecar of its own into the Envoy that the external
    services of this machine share. The sidecar's unit does that at its next start. Like a
    restart, it ends the service's open connections. Run it as root.

    $ proconsul services move plc
    """
    name = _name(parsed)
    with machine_errors(f"Error moving {name}"):
        machine = lifecycle.load_machine(directory_of(parsed))
        service = moving.move(machine, name, out)
        if machine.has_units:
            out(f"==> {name} is served by {sidecar.unit_of(service.envoy_id)}")
        else:
            added_service.finish(machine, service, 0)
    out_result(parsed, added_service.document(machine, service))


@command(DIR_FLAG, JSON_FLAG, usage="[options]")
def names(parsed: Parsed) -> None:
    """Lists the host names of this machine's upstreams, and restores their lines in
    /etc/hosts. Each sidecar's unit does that when it starts. Run it as root.

    $ proconsul services names
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    directory = directory_of(parsed)
    with machine_errors("Error restoring the names"):
        added = definition.read_all(checked_folder(directory))
        calls = hosts_file.publish(directory)
    rows = [
        {
            "Name": name,
            "Port": upstream.port_at(call.address),
            "Address": call.address,
            "Upstream": upstream.label,
            "Caller": call.caller.name,
            "CallerID": call.caller.id,
        }
        for name, call in sorted(calls.items())
        for upstream in call.caller.upstreams
        if name in upstream.host_names
    ]
    line = (
        "{Name}:{Port} ({Address}) calls {Upstream} as {Caller}, through the sidecar of {CallerID}"
    )
    out_result(parsed, rows, "\n".join(map(line.format_map, rows)))
    for upstream in (row for service in added for row in service.upstreams):
        if problem := hosts_file.interception(upstream):
            out(f"Warning: {problem}")
    if not calls:
        out("No upstream on this machine has a name")


def _name(parsed: Parsed) -> str:
    name = only_argument(parsed, "service")
    if problem := name_problem(name):
        raise UsageError(f'The name "{name}" {problem}')
    return name


def _request(parsed: Parsed) -> InstanceRequest:
    """Returns the request without its upstreams, whose names depend on the machine."""
    name = _name(parsed)
    if problem := name_problem(service_id := parsed["id"] or name):
        raise UsageError(f'-id "{service_id}" {problem}')
    if not re.fullmatch(rf"(/[!-~]*|{NO_CHECK})?", parsed["check"]):
        raise UsageError("-check must be a path without spaces, such as /health, or none")
    if parsed["protocol"] not in ("", *PROTOCOLS):
        raise UsageError(f"-protocol must be one of {', '.join(PROTOCOLS)}")
    if "name-port" in parsed.given and not 0 < parsed["name-port"] < 1 << 16:
        raise UsageError("-name-port must be from 1 to 65535")
    if parsed[SHARED] and parsed[SEPARATE]:
        raise UsageError("Give either -shared or -separate")
    if (bind := _ip_address(parsed, "upstream-bind")) and not parsed["upstream"]:
        raise UsageError("-upstream-bind needs at least one -upstream")
    return InstanceRequest(
        name=name,
        id=parsed["id"],
        port=parsed["port"] if "port" in parsed.given else None,
        address=_ip_address(parsed, "address"),
        check_path="" if parsed["check"] == NO_CHECK else parsed["check"],
        check_interval=_check_interval(parsed),
        upstream_bind="" if bind in (LOOPBACK, "::1") else bind,
        tags=tuple(dict.fromkeys(parsed["tag"])),
        meta=_meta(parsed["meta"]),
        name_port=parsed["name-port"],
        external=external_target(parsed),
        omitted_tls=omitted_tls(parsed),
        timeout_ms=timeout_ms(parsed),
        is_repair=not parsed.given.keys() & _INSTANCE_FLAGS,
        protocol=parsed["protocol"],
        choice=next((choice for choice in (SHARED, SEPARATE) if parsed[choice]), ""),
    )


def _check_interval(parsed: Parsed) -> str | None:
    if "check-interval" not in parsed.given:
        return "" if parsed["check"] == NO_CHECK else None
    if parsed["check"] == NO_CHECK:
        raise UsageError("Give either -check none or -check-interval")
    if not 1 <= parsed["check-interval"] <= 24 * 3600:
        raise UsageError("-check-interval must be from 1s to 24h. For no check, give -check none")
    return format_duration(parsed["check-interval"])


def _upstreams(
    parsed: Parsed, domain: str, caller: InstanceRequest
) -> tuple[DeclaredUpstream, ...]:
    texts = (text for value in parsed["upstream"] for text in value.split(","))
    upstreams = tuple(
        DeclaredUpstream.parse(text, domain, caller.id or caller.name) for text in texts
    )
    if len({upstream.label.lower() for upstream in upstreams}) < len(upstreams):
        raise UsageError("Give each -upstream only once")
    return upstreams


def _ip_address(parsed: Parsed, flag: str) -> str:
    """Returns the flag's address in its canonical form, or "" if it is not given."""
    if not (text := parsed[flag]):
        return ""
    try:
        address = ip_address(text)
    except ValueError:
        raise UsageError(f'-{flag} "{text}" must be an IP address, without a port') from None
    address = getattr(address, "ipv4_mapped", None) or address
    if address.is_unspecified or address.is_multicast or "%" in text:
        raise UsageError(f"-{flag} must be one address, such as 172.18.0.1, and not {text}")
    if address in NAMES_NETWORK:
        raise UsageError(
            f"-{flag} must be outside {NAMES_NETWORK}, which the names of upstreams use"
        )
    return str(address)


def _meta(pairs: list[str]) -> dict[str, str]:
    meta: dict[str, str] = {}
    for pair in pairs:
        key, equals, value = pair.partition("=")
        if not equals or key in meta:
            raise UsageError(f'-meta "{pair}" must be KEY=VALUE, with each key only once')
        if key in RESERVED_META or is_option_key(key):
            raise UsageError(f"-meta {key} is set by this command: choose another key")
        meta[key] = value
    if problem := check_service_meta("", meta | MANAGED_BY | {NAME_PORT: ""}):
        raise UsageError(f"-meta is not valid: {problem}")
    return meta
