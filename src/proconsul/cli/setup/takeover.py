"""Moves the keys of the old SSH accounts to the servers, and removes the accounts.

An account is removed only after the servers have stored its keys, or have said why they will not. So a
repeated `setup` finishes an interrupted one, and a refusal loses nothing.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import override

from proconsul.cli.acl import ssh_people
from proconsul.client import AgentAbsentError, Client
from proconsul.host.changes.actions import Announce
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.installed import Installed
from proconsul.host.setup.observation import MachineState
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.ssh_accounts import ending
from proconsul.host.ssh_accounts.account import OldAccount
from proconsul.runtime import atomic_file
from proconsul.util.command_errors import CommandError, os_reason
from proconsul.util.printable import printable


def plan_takeover(installed: MachineState, desired: MachineSpec) -> Iterator[HostAction]:
    """Plans the last step of `setup` on a machine that has old accounts."""
    if installed.old_accounts and desired.ssh_port:
        yield TakeOverAccounts(desired, installed.old_accounts)
    elif installed.old_accounts:
        yield Announce(
            "People's SSH accounts are locked. To take them over, repeat this with -role ssh"
        )


@dataclass(frozen=True)
class TakeOverAccounts(HostAction):
    spec: MachineSpec
    accounts: tuple[OldAccount, ...]

    @override
    def describe(self) -> str:
        users = ", ".join(account.user for account in self.accounts)
        return f"Store the valid keys of the SSH accounts {users} with your token, and remove the accounts"

    @override
    def apply(self, executor: Executor) -> None:
        machine = Installed.load(self.spec.directory)
        again = f"Then repeat {machine.command('setup -role ssh')}"
        if not (token := machine.operator_token()):
            raise CommandError(
                "The SSH entrance is set up, but people's SSH accounts are not taken over yet. Set"
                f" CONSUL_HTTP_TOKEN to the management token. {again}"
            )
        client = machine.client(token)
        try:
            client.status.leader()
        except AgentAbsentError:
            executor.report(
                f"==> People's SSH accounts are taken over once the agent runs. {again}"
            )
            return
        failures = []
        for account in self.accounts:
            try:
                executor.report(self._take_over(client, account))
                ending.remove(account)
            except CommandError as error:
                failures.append(f"    {account.user}: {error}")
            except OSError as error:
                failures.append(f"    {account.user}: {error.filename}: {os_reason(error)}")
        if failures:
            reasons = "\n".join(failures)
            raise CommandError(
                f"The SSH entrance is set up, but these accounts stay locked:\n{reasons}\n"
                f"Correct this. {again}"
            )
        executor.report(
            "==> The old SSH accounts are removed. sshd forgets them at its next reload"
        )

    def _take_over(self, client: Client, account: OldAccount) -> str:
        """Returns what has become of her access. Raises `CommandError` and `OSError`."""
        if (keys := account.keys()) is None:
            return f"==> Not taken over: {account.user}, whose account was closed"
        record = account.record()
        result = ssh_people.take_over(
            client,
            name=record.person,
            key_file_text=keys.text,
            identity=record.identity,
            expires_s=keys.expires_s,
            auth_method=record.auth_method,
            token_secret="" if record.auth_method else account.token(),
            granted_s=keys.granted_s,
        )
        person = printable(record.person)
        reason = printable(result.reason)
        if result.access is None:
            saved = account.home.with_suffix(".pub")
            atomic_file.write(saved, keys.text, 0o644)
            return f"==> Not taken over: {person}: {reason}. The account's keys are in {saved}"
        commands = ssh_people.command_lines(
            record.person, port=self.spec.ssh_port, has_sign_in=bool(result.access.auth_method)
        )
        head = f"==> Took {person} over{reason and f', but {reason}'}"
        usage = f"{person} now runs these, with the address of this machine as ENTRANCE"
        return f"{head}. {usage}:\n\n{commands}\n"
