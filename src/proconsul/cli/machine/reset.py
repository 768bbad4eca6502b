"""`reset`: takes this machine out of its datacenter, and keeps its data aside."""

from proconsul.cli.command import JSON_FLAG, command, confirms, err, out, out_result
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.host import system as host
from proconsul.host.changes.executor import Executor
from proconsul.host.installed import Installed
from proconsul.host.reset.dependents import Dependents, observe_dependents
from proconsul.host.reset.planner import places_aside, plan_reset
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE
from proconsul.util.refusal import Refusal


@command(
    bool_flag("yes", "Do not ask. Without a terminal, this flag is needed."),
    bool_flag("force", "Go on although others need this machine, or its agent cannot tell."),
    bool_flag("dry-run", "List the steps, and change nothing."),
    DIR_FLAG,
    JSON_FLAG,
)
def run(parsed: Parsed) -> None:
    """Takes this machine out of its datacenter, so that you can retire it, or set it up
    under another name. The agent leaves, all units of proconsul are stopped and removed,
    and people's SSH accounts are closed. No data is deleted: the configuration, the state
    and the snapshots move into directories named set-aside-TIME.

    It asks first, and refuses if others would lose their quorum, their primary or their
    last gateway. It revokes nothing, but prints the command that does. Run it as root.

    $ proconsul reset -dry-run
    $ proconsul reset
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    with machine_errors("Error resetting this machine"):
        machine = Installed.load(directory_of(parsed))
        if not (parsed["yes"] or parsed["dry-run"]):
            _check(machine, is_forced=parsed["force"])  # A refusal comes before the question.
            question = f"Take {machine.name} out, stop its sidecars, and set its data aside?"
            if not confirms(question):
                raise CommandError("Nothing was changed. Confirm at a terminal, or add -yes")
        with host.locked(machine.folder, out):
            places = places_aside(machine)
            revocation = _revocation(machine, _check(machine, is_forced=parsed["force"]))
            executor = Executor(out, err, is_dry_run=parsed["dry-run"])
            executor.run(plan_reset(machine, places))
    if not parsed["dry-run"]:
        out(f"==> {machine.name} is out. Its files still have secrets, and are now in:")
        out("\n".join(f"    {place}" for place in places))
        if revocation:
            out(f"==> It keeps its access until you run this on another machine:\n    {revocation}")
        elif not machine.config.agent_ca.enabled:
            out(
                "==> Its certificate stays valid. Delete its tokens with `proconsul acl token delete`"
            )
        if (token := places[-1] / MANAGEMENT_TOKEN_FILE).exists() and revocation:
            out(
                f"==> Revoking it leaves the management token in {token} valid. If no other"
                " machine has one, run `proconsul acl recover` on a server"
            )
    document = {
        "DryRun": parsed["dry-run"],
        "Steps": executor.steps,
        "SetAside": [*map(str, places)],
    }
    out_result(parsed, document | {"Revoke": revocation})


def _check(machine: Installed, *, is_forced: bool) -> Dependents | None:
    """Raises `CommandError` for a refusal, unless it is forced. Returns None if the agent cannot tell."""
    dependents = None
    try:
        dependents = observe_dependents(machine)
        refusal = dependents.refusal()
    except CommandError as error:
        refusal = Refusal(
            f"its agent cannot tell whether others need it ({error}): first start it, unless an"
            " interrupted `reset` has stopped it"
        )
    if refusal and not is_forced:
        raise CommandError(f"Nothing was changed, because {refusal.reason}. -force overrides this")
    return dependents


def _revocation(machine: Installed, dependents: Dependents | None) -> str:
    """Returns the command that ends the machine's access, or "" if there is none or nobody to run it."""
    if dependents and dependents.is_last_server:
        has_primary = dependents.datacenters and not dependents.is_primary
        return (
            f"proconsul federation remove -keep-connections {dependents.datacenter}"
            if has_primary
            else ""
        )
    if not machine.config.agent_ca.enabled:
        return ""
    return f"proconsul machines revoke -keep-connections {machine.name}"
