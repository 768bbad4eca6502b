"""Turns a predecessor's declarations into requests for the planner of `services add`.

`services restore` never grants a name, although a branch's server has a token that could.

See docs/design/membership-record.md.
"""

import time
from copy import replace

from proconsul.client import ApiError
from proconsul.domain.enrolment.declarations import ESSENTIAL, ServiceDeclaration
from proconsul.domain.mesh.upstream_names import UpstreamName
from proconsul.host import system as host
from proconsul.host.installed import Installed
from proconsul.host.progress import Progress
from proconsul.host.services import definition, lifecycle, missing, service_options
from proconsul.host.services.declared import read_state
from proconsul.host.services.definition import DeclaredUpstream, Definition
from proconsul.host.services.planning import InstanceRequest
from proconsul.host.services.service_tokens import NameNotGrantedError
from proconsul.mesh.envoy.external_target import ExternalTarget
from proconsul.util.command_errors import CommandError

RETRY_S = 1.0


def leave_to_entry(machine: Installed, declared: ServiceDeclaration, report: Progress) -> bool:
    """Forgets an instance, and returns True, if the site's entry has replaced it. Raises `OSError`.

    Otherwise a later `services restore` would undo the device's removal from the entry.
    """
    if declared.id not in read_state(machine).served:
        return False
    with host.locked(machine.folder, report):
        missing.forget(machine, declared.id)
    report(f"==> {declared.id} needs no restoring, because the centre has declared it since")
    return True


def restore(
    machine: Installed, declared: ServiceDeclaration, deadline: float, report: Progress
) -> Definition:
    """Adds one instance. Raises `CommandError`, `ProconsulError` and `OSError`.

    Until the monotonic `deadline`, it waits for a leader and for the grants of a new machine.
    """
    if declared.has_only_names and not _exists(machine, declared):
        raise CommandError(
            "No invitation has shown its options, so this machine received only its name. Options are"
            " passed on only by `federation invite -replace`. If you know this service,"
            f" add it with {machine.command(f'services add {declared.name}')} and its options"
        )
    needed = sorted(ESSENTIAL.intersection(declared.omitted))
    if needed and not _exists(machine, declared):
        raise CommandError(
            f"Its {' and '.join(needed)} cannot be remembered. Complete the command above, and run it"
        )
    while True:
        try:
            return lifecycle.add(machine, _request(machine, declared, report), report)
        except ApiError, NameNotGrantedError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(RETRY_S)


def _exists(machine: Installed, declared: ServiceDeclaration) -> bool:
    return definition.path_of(machine.folder, declared.id).exists()


def _request(machine: Installed, declared: ServiceDeclaration, report: Progress) -> InstanceRequest:
    """An instance that exists is only repaired. Present config entries outrank the declaration."""
    protocol = service_options.restorable_protocol(machine, declared.name, declared.protocol)
    request = replace(
        request_for(declared),
        is_repair=_exists(machine, declared),
        protocol=protocol,
        choice=service_options.restorable_choice(machine, declared.name, declared.separate),
    )
    if declared.timeout_ms and not service_options.speaks_http(machine, declared.name, protocol):
        report(f"==> Warning: {declared.id} gets no -timeout, because its protocol is tcp now")
        return replace(request, timeout_ms=None)
    return request


def request_for(declared: ServiceDeclaration) -> InstanceRequest:
    """Returns the options of the instance itself. The request never grants its name."""
    external = replace(
        ExternalTarget.at(declared.external_host, declared.ports),
        uses_tls=declared.tls or bool(declared.tls_server_name or declared.tls_pin),
        server_name=declared.tls_server_name,
        pin=declared.tls_pin,
        proxy_headers=declared.proxy_headers,
    )
    upstreams = (
        DeclaredUpstream(
            name=name.service,
            datacenter=name.datacenter,
            peer=name.peer,
            device_port=name.device_port,
            is_udp=name.is_udp,
            port=row.port,
            name_port=row.name_port,
            leaves_short_name=row.leaves_short_name,
        )
        for row in declared.all_upstreams
        if (name := UpstreamName.parse(row.name))
    )
    return InstanceRequest(
        name=declared.name,
        id=declared.id,
        port=None if external.host else declared.port,
        address="" if external.host else declared.address,
        check_path=declared.check,
        check_interval=declared.interval if declared.port else None,
        upstreams=tuple(upstreams),
        upstream_bind=declared.upstream_bind,
        tags=declared.tags,
        meta=declared.own_meta,
        external=external if external.host else None,
        timeout_ms=declared.timeout_ms or None,
        name_port=declared.name_port if declared.port else 0,
        may_grant=False,
    )
