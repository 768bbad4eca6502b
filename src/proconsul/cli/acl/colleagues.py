"""Finds the other people whom a change of one person concerns."""

import time
from collections.abc import Sequence
from contextlib import suppress

from proconsul.cli.reports import decode_report
from proconsul.client import Client
from proconsul.domain.acl.ready_roles import READ_ROLE, dialling_role
from proconsul.domain.acl.ssh_access import SshAccess
from proconsul.domain.mesh.ca.people import PersonList, PersonSummary
from proconsul.util.command_errors import CommandError


def sharing_identity(client: Client, name: str, roles: Sequence[str]) -> list[str]:
    """Returns the other people who have one of her roles that dial, or have dialled as its identity."""
    dialling = set(roles) - {READ_ROLE}
    return [
        person.name
        for person in (_listed_people(client) if dialling else ())
        if person.name != name and dialling & _roles_in_use(person)
    ]


def sharing_key(client: Client, access: SshAccess) -> list[str]:
    """Returns the other people as whom one of her SSH keys enters."""
    others = (row.ssh for row in _listed_people(client) if row.ssh and row.name != access.name)
    return [
        other.name
        for other in others
        if set(other.keys) & set(access.keys) and not other.has_expired(time.time())
    ]


def _roles_in_use(person: PersonSummary) -> set[str]:
    roles = set[str]()
    if not person.expired:
        roles.update(person.roles, (dialling_role(row).name for row in person.identities))
    if person.ssh and not person.ssh.has_expired(time.time()):
        roles.add(dialling_role(person.ssh.identity).name)
    return roles


def _listed_people(client: Client) -> tuple[PersonSummary, ...]:
    """Returns nobody after an error, because the outcome of the command must still be printed."""
    with suppress(CommandError):
        return decode_report(client.operator.people().raw, PersonList).people
    return ()
