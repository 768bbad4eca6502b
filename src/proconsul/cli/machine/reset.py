"""`reset`: takes this machine out of its datacenter, and keeps its data aside."""

from contextlib import suppress
from pathlib import Path

from proconsul.cli.command import JSON_FLAG, command, confirms, err, out, out_result
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.cluster.copies.files import read_fence
from proconsul.config.goflags import Parsed, bool_flag
from proconsul.domain.federation.machines import KEY_CHARS
from proconsul.host import system as host
from proconsul.host.changes.executor import Executor
from proconsul.host.credentials import read_identity
from proconsul.host.installed import Installed
from proconsul.host.reset.dependents import Dependents, observe_dependents
from proconsul.host.reset.planner import places_aside, plan_reset
from proconsul.host.reset.retirement import Retirement, refusal_error
from proconsul.pki.agent_proofs import claims_of
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.defaults import MANAGEMENT_TOKEN_FILE
from proconsul.util.errors import ProconsulError
from proconsul.util.refusal import Refusal


@command(
    bool_flag("yes", "Do not ask. Without a terminal, this flag is needed."),
    bool_flag(
        "force",
        "Go on although others need this machine, or nobody can tell. If the refusal names"
        " machines, use it only if those are gone, too.",
    ),
    bool_flag("dry-run", "List the steps, and change nothing."),
    DIR_FLAG,
    JSON_FLAG,
)
def run(parsed: Parsed) -> None:
    """Takes this machine out of its datacenter, so that you can retire it, or set it up
    under another name. The agent leaves, and all units of proconsul are stopped and removed.
    No data is deleted: the configuration, the state, the snapshots and the SSH host key
    move into directories named set-aside-TIME.

    It asks first, and refuses if others would lose their quorum, their primary or their
    last gateway. The leader retires the machine, which ends its key and its tokens, and
    closes no connections. If no leader responds, the command prints how to revoke it later,
    and a server needs -force. A copy gives up nothing, so neither does a machine whose
    address has changed within three days. Run it as root.

    $ proconsul reset -dry-run
    $ proconsul reset
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    is_forced = parsed["force"]
    with machine_errors("Error resetting this machine"):
        machine = Installed.load(directory_of(parsed))
        is_fenced = _is_fenced(machine)
        if not (parsed["yes"] or parsed["dry-run"]):
            if not is_fenced:
                _check(machine, is_forced=is_forced)  # A refusal comes before the question.
            question = f"Take {machine.name} out, stop its sidecars, and set its data aside?"
            if not confirms(question):
                raise CommandError("Nothing was changed. Confirm at a terminal, or add -yes")
        with host.locked(machine.folder, out):
            places = places_aside(machine)
            dependents, retirement = (
                (None, None) if is_fenced else _check(machine, is_forced=is_forced)
            )
            revocation = _revocation(machine, dependents)
            executor = Executor(out, err, is_dry_run=parsed["dry-run"])
            executor.run(plan_reset(machine, places, retirement))
    is_copy = retirement is None or retirement.is_copy
    is_retired = retirement is not None and retirement.is_retired
    if is_copy or (is_retired and not (dependents and dependents.is_last_server)):
        revocation = ""
    if not parsed["dry-run"]:
        out(f"==> {machine.name} is out. Its files still have secrets, and are now in:")
        out("\n".join(f"    {place}" for place in places))
        if is_copy:
            out("==> It was a copy, so the original keeps its access. Erase these files")
        else:
            _describe_access(machine, revocation, places[-1], is_retired=is_retired)
    document = {
        "DryRun": parsed["dry-run"],
        "Steps": executor.steps,
        "SetAside": [*map(str, places)],
    }
    out_result(parsed, document | {"Retired": is_retired, "Revoke": revocation})


def _describe_access(machine: Installed, revocation: str, aside: Path, *, is_retired: bool) -> None:
    if is_retired:
        out("==> It is retired, so its key and its tokens no longer work")
    if is_retired and revocation:
        out(f"==> To give up its datacenter, run this in the primary:\n    {revocation}")
    elif revocation:
        out(
            "==> It keeps its access until you run this on another machine. Do not run it if this"
            f" machine was copied from one that stays:\n    {revocation}"
        )
    elif not machine.config.agent_ca.enabled:
        out("==> Its certificate stays valid. Delete its tokens with `proconsul acl token delete`")
    if (token := aside / MANAGEMENT_TOKEN_FILE).exists() and (revocation or is_retired):
        out(
            f"==> The management token in {token} stays valid. If no other"
            " machine has one, run `proconsul acl recover` on a server"
        )


def _is_fenced(machine: Installed) -> bool:
    with host.as_owner(machine.directory):
        return read_fence(Path(machine.config.data_dir)) is not None


def _check(machine: Installed, *, is_forced: bool) -> tuple[Dependents | None, Retirement]:
    """Raises `CommandError` for a refusal, unless it is forced. There are no dependents if nobody can tell.

    The leader decides again when it retires the machine. Asking it now spares the sidecars a restart.
    """
    dependents = None
    try:
        dependents = observe_dependents(machine)
        refusal = dependents.refusal()
    except CommandError as error:
        refusal = Refusal(
            f"its agent cannot tell whether others need it ({error}): first start it, unless an"
            " interrupted `reset` has stopped it"
        )
    retirement = Retirement(machine, is_forced, bool(dependents and dependents.is_last_server))
    if not (refusal or is_forced) and machine.config.server:
        refusal = retirement.request(is_dry_run=True)
    if refusal and not is_forced:
        raise refusal_error(refusal)
    return dependents, retirement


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
    key = ""
    with suppress(ProconsulError, OSError), host.as_owner(machine.directory):
        certificate, _ = read_identity(Path(machine.config.data_dir))
        key = f" -key {claims_of(certificate).key_id[:KEY_CHARS]}"  # never a successor
    return f"proconsul machines revoke -keep-connections{key} {machine.name}"
