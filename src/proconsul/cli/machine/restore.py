"""`services restore`: adds the services of the machine that this one has replaced.

See docs/design/membership-record.md.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from msgspec import to_builtins

from proconsul.cli.command import JSON_FLAG, command, err, out, out_result
from proconsul.cli.machine import added_service
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.config.goflags import Parsed, bool_flag, duration_flag
from proconsul.domain.enrolment.declarations import ServiceDeclaration
from proconsul.host.installed import Installed
from proconsul.host.services import lifecycle, missing, restoring
from proconsul.util.command_errors import CommandError, UsageError


@command(
    bool_flag("dry-run", "Only show the services."),
    duration_flag(
        "wait", "How long to wait for the grants, and then for each service. 0 does not wait.", 60.0
    ),
    DIR_FLAG,
    JSON_FLAG,
    usage="[options]",
)
def run(parsed: Parsed) -> None:
    """Shows the services that "proconsul services add" had put on this machine's
    predecessor, and adds them with the same ports and names. It asks no questions, can be
    repeated, and succeeds if there are none. Run it as root. It never grants a name.
    Only "proconsul federation invite -replace" shows and carries the options and the
    grants. After any other invitation, this command can only name the services.

    $ proconsul services restore -dry-run
    $ proconsul services restore
    """
    if parsed.args:
        raise UsageError("This command takes no arguments, and restores all services")
    with machine_errors("Error restoring the services"):
        machine = lifecycle.load_machine(directory_of(parsed))
        services = missing.read(machine)
    if services:
        out(f"==> The predecessor of {machine.name} had these services:")
    else:
        out(
            "==> There are no services to restore: either none was passed on to this machine, or each has"
            f" been added or removed since. Add any other with {machine.command('services add')}"
        )
    for service in services:
        out(f"    {service.describe()}")
    if not parsed["dry-run"]:
        _restore_all(machine, services, parsed["wait"])
    out_result(parsed, {"DryRun": parsed["dry-run"], "Services": to_builtins(services)})


def _restore_all(
    machine: Installed, services: tuple[ServiceDeclaration, ...], wait_s: float
) -> None:
    """One failure does not keep the other services away."""
    failed: list[str] = []

    @contextmanager
    def attempt(service_id: str) -> Iterator[None]:
        try:
            with machine_errors(f"Error restoring {service_id}"):
                yield
        except CommandError as error:
            failed.append(service_id)
            err(str(error))

    deadline = time.monotonic() + wait_s
    added = []
    for service in services:
        with attempt(service.id):
            if not restoring.leave_to_entry(machine, service, out):
                added.append(restoring.restore(machine, service, deadline, out))
    for instance in added:
        with attempt(instance.id):
            added_service.finish(machine, instance, wait_s)
    if failed:
        raise CommandError(
            f"These services do not work yet: {', '.join(failed)}. Correct the errors above, and repeat"
            f" this command. {machine.command('services remove ID')} forgets one"
        )
