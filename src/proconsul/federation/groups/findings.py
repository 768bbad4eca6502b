"""Reports the groups of datacenters that do not have the effect that their entries describe."""

from collections.abc import Iterator

from proconsul.domain.diagnosis.causes.replication import GROUP_MEMBER_UNUSED, GROUP_NAME_TAKEN
from proconsul.domain.diagnosis.findings import Finding, PlainCause
from proconsul.domain.mesh.config_entries.kinds import WILDCARD, DatacenterGroupConfigEntry
from proconsul.server.context import ServerContext
from proconsul.server.sites.groups import naming_group
from proconsul.server.subsystem import Subsystem
from proconsul.util.listing import some_names


def group_findings(context: ServerContext) -> Subsystem:
    """Only the primary reports, because only it knows all datacenters and the invitations."""

    def findings() -> Iterator[Finding]:
        for entry in context.groups.stored() if context.config.identity.is_primary else ():
            for cause, reason in _mistakes(context, entry):
                yield cause.found(
                    reason, datacenter=context.datacenter, values={"name": entry.name}
                )

    return Subsystem([], findings=findings)


def _mistakes(
    context: ServerContext, entry: DatacenterGroupConfigEntry
) -> Iterator[tuple[PlainCause, str]]:
    groups = context.groups
    if entry.name in groups.datacenters():
        reason = f"{entry.name} is both a datacenter and a group, so only intentions use the group"
        yield GROUP_NAME_TAKEN, reason
        return
    named = set(entry.named_datacenters()) - {WILDCARD}
    if unknown := sorted(
        name for name in named - groups.datacenters() if not groups.is_invited(name)
    ):
        reason = f"names {some_names(unknown)}, but no such datacenter is a member or invited"
        yield GROUP_MEMBER_UNUSED, f"the group {entry.name} {reason}"
    branches = sorted(filter(context.membership.roles.is_branch, named & groups.datacenters()))
    is_in_intentions = naming_group(entry.name, context.store.tables.intention_entries())
    if branches and not (entry.branch_services or is_in_intentions):
        reason = (
            f"gets nothing from {some_names(branches)}: it has no BranchServices, and no intention"
        )
        yield GROUP_MEMBER_UNUSED, f"the group {entry.name} {reason}"
