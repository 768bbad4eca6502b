"""Reserves the port of each SSH account for her own Unix user.

sshd lets her connect to that port whatever listens there. While she forwards nothing, another user could
listen there and read what her tool sends, or a program of the machine could take it. The firewall drops the
responses of such a listener. The agent's unit restores the rules at each start.
"""

from proconsul.host.firewall import rules, tables, users
from proconsul.host.firewall.guards import GuardedPort, Guards, ListenerGuard
from proconsul.host.ssh_accounts.account import LOOPBACK, all_accounts


def reserve_ports() -> None:
    """Installs the rules of all accounts. Raises `CommandError` and `OSError`."""
    guards = [
        ListenerGuard(GuardedPort.at((LOOPBACK, port)), users.named(owners))
        for account in all_accounts()
        for port, owners in (
            (account.port, [account.user]),
            *((former, []) for former in account.former_ports),
        )
    ]
    tables.install(rules.guarding_table(tables.PEOPLE, Guards(listeners=guards)))
