"""The actions that obtain a machine's credentials. No others change anything in the cluster."""

from copy import replace
from dataclasses import dataclass, field
from typing import override

from proconsul.client import ApiError
from proconsul.domain.enrolment.invitations import InvitationLine
from proconsul.domain.enrolment.machines import (
    CLIENT,
    describe_roles,
)
from proconsul.domain.enrolment.syntax import require_valid
from proconsul.host.changes.executor import Executor, HostAction
from proconsul.host.installed import Installed
from proconsul.host.setup import enrolment
from proconsul.host.setup.http_proxy import with_working_via
from proconsul.host.setup.spec import MachineSpec
from proconsul.host.texts import PENDING_KEY_FILE
from proconsul.server.scheduled_snapshots.locations import StoreOptions, open_location
from proconsul.settings.agent import AgentConfig
from proconsul.util.command_errors import CommandError
lazy from proconsul.host.setup.from_snapshot import Rebuild


@dataclass(frozen=True)
class CreateFederation(HostAction):
    spec: MachineSpec

    @override
    def describe(self) -> str:
        return f"Create the secrets of a new federation, with {self.spec.datacenter} as its primary"

    @override
    def apply(self, executor: Executor) -> None:
        executor.credentials = enrolment.create(self.spec)


@dataclass(frozen=True)
class Enrol(HostAction):
    spec: MachineSpec
    invitation: InvitationLine = field(repr=False)
    gossip_port: int
    was_set_up: bool

    @override
    def describe(self) -> str:
        key = self.spec.config / PENDING_KEY_FILE
        return f"Use the invitation to enrol {_name_and_roles(self.spec)}, with a new key in {key}"

    @override
    def apply(self, executor: Executor) -> None:
        executor.credentials = enrolment.redeem(self.spec, self.invitation, self.gossip_port)
        datacenter = with_working_via(self.spec, executor.credentials.datacenter, executor)
        executor.credentials = replace(executor.credentials, datacenter=datacenter)
        bootstraps = executor.credentials.is_first_server or datacenter.bootstrap_expect
        if not (datacenter.retry_join or bootstraps or self.was_set_up):
            executor.report(
                f"==> Warning: the primary knows no address in {datacenter.name}, so this agent will find"
                " nobody. Run `proconsul setup -via ADDRESS` with the address of a server"
            )


@dataclass(frozen=True)
class InviteSelf(HostAction):
    """Obtains the consent to a change of roles with the operator's token."""

    spec: MachineSpec
    former_roles: tuple[str, ...]
    domains: tuple[str, ...]
    """The DNS domains that the operator has accepted. The agent must not choose another."""

    @property
    def roles(self) -> list[str]:
        """The roles to invite. Dropping a role needs only the invitation of a client."""
        return [role for role in self.spec.roles if role not in self.former_roles] or [CLIENT]

    @override
    def describe(self) -> str:
        return f"Create an invitation for one {' and '.join(self.roles)} with your token"

    @override
    def apply(self, executor: Executor) -> None:
        machine = Installed.load(self.spec.directory)
        token = self._operator_token(machine)
        try:
            created = machine.client(token).federation.invite(
                self.spec.datacenter, roles=self.roles, uses=1, ttl="5m"
            )
        except ApiError as error:
            if error.status == 500:  # The same request would fail on any other machine.
                raise CommandError(error.body) from None
            raise CommandError(f"{error}\n{self._advice()}") from None
        invitation = InvitationLine.parse(created.line)
        require_valid("the invitation", {"domain": invitation.domain in self.domains})
        executor.own_invitation = invitation

    @override
    def check(self, executor: Executor) -> None:
        self._operator_token(Installed.load(self.spec.directory))

    def _operator_token(self, machine: Installed) -> str:
        if not (token := machine.operator_token()):
            raise CommandError(self._advice())
        return token

    def _advice(self) -> str:
        options = "".join(f"-role {role} " for role in self.roles)
        return (
            f"{self.spec.machine.name} is {describe_roles(self.former_roles)}, and needs an operator's"
            f" consent to change that. Run `proconsul federation invite {options}-uses 1"
            f" {self.spec.datacenter}` where you have the management token, and repeat this command"
            " with -join -"
        )


@dataclass(frozen=True)
class ChangeRoles(HostAction):
    spec: MachineSpec
    gossip_port: int

    @override
    def describe(self) -> str:
        return f"Use the invitation to enrol {_name_and_roles(self.spec)}, with its present key"

    @override
    def apply(self, executor: Executor) -> None:
        invitation = self.spec.invitation or executor.own_invitation
        executor.credentials = enrolment.change_roles(self.spec, invitation, self.gossip_port)


@dataclass(frozen=True)
class RebuildFromSnapshot(HostAction):
    """Merges the snapshot with what the survivors know. They list a new key when it contacts them."""

    spec: MachineSpec
    config: AgentConfig = field(repr=False)
    keeps_key: bool

    @override
    def describe(self) -> str:
        signer = "the invitation" if self.spec.invitation else "its CA"
        key = "keep the present key" if self.keeps_key else f"use {signer} to enrol a new key"
        return (
            f"Read {self.spec.snapshot}, {key}, and ask the surviving servers to accept"
            f" {_name_and_roles(self.spec)}"
        )

    @override
    def apply(self, executor: Executor) -> None:
        rebuild = self._read(executor)
        if advice := rebuild.access_advice():
            executor.report(advice)
            if not executor.confirms("Restore the access of the snapshot?"):
                raise CommandError(
                    "Nothing was restored. To restore the access of the snapshot, add -access=restore"
                )
        executor.credentials = rebuild.prepare()

    @override
    def check(self, executor: Executor) -> None:
        rebuild = self._read(executor)
        if self.spec.invitation is None:
            rebuild.identity(None)
        if advice := rebuild.access_advice():
            executor.report(f"{advice}\nThe command would ask, or need -access=restore.")

    def _read(self, executor: Executor) -> Rebuild:
        with open_location(
            self.spec.snapshot, StoreOptions(), self.spec.snapshot_identities
        ) as archive:
            return Rebuild(
                self.spec,
                archive,
                config=self.config,
                keeps_key=self.keeps_key,
                report=executor.report,
            )


def _name_and_roles(spec: MachineSpec) -> str:
    return f"{spec.datacenter}/{spec.machine.name} as {describe_roles(spec.roles)}"
