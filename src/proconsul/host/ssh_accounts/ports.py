"""Reserves the port of each SSH account for her own Unix user.

sshd lets her connect to that port whatever listens there. While she forwards nothing, another user could
listen there and read what her tool sends, or a program of the machine could take it. The firewall drops the
responses of such a listener. The agent's unit restores the rules at each start.
"""

import pwd
from contextlib import suppress

from proconsul.host.firewall import chains
from proconsul.host.firewall.chains import FilterChain, FilterRule
from proconsul.host.ssh_accounts.account import LOOPBACK, all_accounts

CHAIN = FilterChain("PROCONSUL_PEOPLE", (f"-p tcp -m tcp {chains.SYN_ACK}",))


def reserve_ports() -> None:
    """Installs the rules of all accounts. Raises `CommandError` and `OSError`."""
    rules: list[FilterRule] = []
    for account in all_accounts():
        owners = []
        with suppress(KeyError):
            user_id = pwd.getpwnam(account.user).pw_uid
            owners.append(range(user_id, user_id + 1))
        rules += chains.listener_rules((LOOPBACK, account.port), owners)
        for port in account.former_ports:
            rules += chains.listener_rules((LOOPBACK, port), ())
    if rules:
        chains.install(CHAIN, rules)
