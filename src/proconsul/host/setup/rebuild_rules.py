"""Decides whether `setup -from-snapshot` may rebuild a lost datacenter on this server.

A rebuilt server begins a new generation, which supersedes all other data of its datacenter. It must therefore
not start beside a server that still has state. It should also not start if the rest of the federation would
refuse its key. So the command first calls all servers that it can reach. Those that respond are the
*survivors*. A survivor *accepts* this server if it hands over its membership record, and refuses it
otherwise.

The survivors of other branches are ignored, since they are not trusted. The first matching row decides:

    situation                                                                          result
    a survivor of our own datacenter has state                                         refused
    the command has an invitation or `-force`                                          allowed
    the primary is another datacenter, and accepts us                                  allowed
    all survivors of another datacenter refuse us, and it is not known to be removed   refused
    any survivor accepts us                                                            allowed
    our certificate has a fault, such as its expiry, and there are other datacenters   refused
    a survivor of our own datacenter refuses us                                        refused
    we are a secondary, and this machine has not kept its key                          refused
    otherwise, such as for a primary that reaches nobody                               allowed

A refusal by one datacenter outweighs the acceptance by another, because that one may have been removed, and a
removed datacenter still accepts an old snapshot. This module does no I/O.

See docs/design/consensus.md.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from proconsul.host.setup.spec import MachineSpec
from proconsul.host.setup.survivors import Survivor
from proconsul.util.command_errors import CommandError
from proconsul.util.refusal import Refusal


@dataclass(frozen=True, slots=True, kw_only=True)
class RebuildFacts:
    """What the snapshot, this machine's files and the survivors say together."""

    primary: str
    datacenters: Collection[str]
    """Those that are not known to be removed."""
    removed: Collection[str] = ()
    keeps_key: bool = False
    certificate_fault: Refusal | None = None


def check_rebuild(spec: MachineSpec, facts: RebuildFacts, survivors: Sequence[Survivor]) -> None:
    """Raises `CommandError` with the remedy if the module's table refuses the rebuild."""
    name = spec.datacenter
    primary = facts.primary
    survivors = [server for server in survivors if not server.is_branch]  # They have no say.
    for server in survivors:
        if server.route.datacenter == name and server.has_state:
            raise CommandError(
                f"A server of {server.route.describe()} still has state, which may be newer."
                " If it has no leader, follow docs/how-to/runbooks/lost-quorum.md. To return to the"
                " snapshot, then use `proconsul snapshot restore`"
            )
    accepting = {server.route.datacenter for server in survivors if server.record}
    if spec.invitation or spec.is_forced or primary in accepting - {name}:
        return
    # One refusal outweighs the others, since a removed datacenter still accepts an old snapshot.
    ignored = {name, *accepting, *facts.removed}
    if others := sorted({server.route.datacenter for server in survivors} - ignored):
        raise CommandError(
            f"This server is not accepted by {', '.join(others)}. A snapshot can enrol one only in the"
            " primary, and only until the CA is rotated or one of its servers is revoked."
            f" {_enrolment_advice(spec, others)}"
        )
    if accepting:
        return
    others = sorted(set(facts.datacenters) - {name})
    if others and (fault := facts.certificate_fault):
        # It could neither renew the certificate, nor reach a datacenter that has a signer.
        raise CommandError(
            f"The certificate of this server {fault}, and the snapshot is from before a rotation of"
            " the CA. Check the clock, or choose a later snapshot. Otherwise the server needs an"
            f" invitation. {_enrolment_advice(spec, others)}"
        )
    if own := [server for server in survivors if server.route.datacenter == name]:
        raise CommandError(
            f"A server of {own[0].route.describe()} runs, and does not accept this one. Stop it,"
            " and run this command there, since it still has its key"
        )
    if primary != name and not facts.keeps_key:
        raise CommandError(
            f"The snapshot is of a secondary, and {primary} does not answer. {invitation_advice(spec)}."
            f" If all other datacenters are lost for good, add -force instead, and then promote {name}"
        )


def _enrolment_advice(spec: MachineSpec, others: Sequence[str]) -> str:
    """Returns the ways to enrol. The snapshot cannot know which of the others were removed since."""
    choice = " or ".join(f"`proconsul federation promote -force {name}`" for name in others)
    return (
        f"If `proconsul federation status` in another datacenter names {spec.datacenter} as the"
        f" primary, first run {choice} there. {invitation_advice(spec)}. If you have removed"
        f" {' and '.join(others)} from the federation, add -force instead"
    )


def invitation_advice(spec: MachineSpec) -> str:
    """Returns the sentence that says how to get an invitation for this server."""
    roles = "".join(f"-role {role} " for role in spec.roles)
    return (
        f"Run `proconsul federation invite {roles}{spec.datacenter}` in the primary, and repeat"
        " this command with -join"
    )
