"""The services of this machine's predecessor that were neither restored nor removed.

The functions raise `OSError`.

See docs/design/membership-record.md.
"""

from pathlib import Path

from proconsul.domain.enrolment.declarations import ServiceDeclaration
from proconsul.enrolment.declarations import missing_file
from proconsul.host import system as host
from proconsul.host.installed import Installed


def read(machine: Installed) -> tuple[ServiceDeclaration, ...]:
    """Returns the validated declarations. An instance stays among them until `services add` has finished."""
    if not machine.config.agent_ca.enabled:
        return ()
    with host.as_owner(machine.directory):
        return missing_file.read(Path(machine.config.data_dir)) or ()


def forget(machine: Installed, service_id: str) -> None:
    """Drops an instance if it is there. The caller holds the lock of the folder."""
    before = read(machine)
    kept = [service for service in before if service.id != service_id]
    if len(kept) < len(before):
        with host.as_owner(machine.directory):
            missing_file.write(Path(machine.config.data_dir), kept)
