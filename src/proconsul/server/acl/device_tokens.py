"""Finds the declared devices that a machine's agent token may register, and get certificates for.

No ACL rule and no description gives that permission. The membership record has to list the secret.
"""

from proconsul.domain.enrolment.machines import AGENT
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.served_devices import served_by
from proconsul.server.context import ServerContext


def machine_with_agent_token(context: ServerContext, secret: str) -> ListedMachine | None:
    """Returns the active machine of this datacenter whose agent token has this secret."""
    record = context.membership.refresh()
    ledger = context.membership.ledger
    token = ledger.listed(secret)
    if token is None or (token.kind, token.datacenter) != (AGENT, context.datacenter):
        return None
    owners = filter(record.is_active, ledger.owners_of(token))
    return next(owners, None) if ledger.is_valid(token) else None


def serves_device(context: ServerContext, secret: str, name: str | None) -> bool:
    """Returns True if the secret's machine may now serve the device of this name, or any one for None."""
    declared = context.store.config_entries.devices(context.datacenter).devices or ()
    devices = [row for row in declared if name in (None, row.name)]
    machine = machine_with_agent_token(context, secret) if devices else None
    record = context.membership.current
    return machine is not None and any(served_by(record, machine, devices))
