"""Plans `reset`: it undoes what `setup` and `services add` have installed.

The order matters. Sidecars drain while their tokens still work, the machine is retired while its gateway
still runs, the agent leaves before its unit stops, and the files move last, so that an interrupted command
can be repeated.
"""

import time
from collections.abc import Iterator
from pathlib import Path

from proconsul.host import system as host
from proconsul.host import texts, units
from proconsul.host.changes.actions import Announce, CreateDirectory
from proconsul.host.changes.executor import HostAction
from proconsul.host.changes.unit_files import UnitFiles
from proconsul.host.firewall import tables
from proconsul.host.installed import Installed
from proconsul.host.reset import actions
from proconsul.host.reset.retirement import RetireMachine, Retirement
from proconsul.host.ssh_accounts.account import all_accounts
from proconsul.host.ssh_accounts.ending import LockAccounts, RemoveAccount
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import BACKUP_DIRECTORY

BACKUPS = Path(BACKUP_DIRECTORY)


def places_aside(machine: Installed) -> list[Path]:
    """Returns the new directories for the old files, that of the configuration last. Raises `CommandError`.

    Scheduled snapshots are among them, because a later agent would delete them as its own oldest ones.
    """
    data = machine.directory / "data" if machine.directory else texts.DATA_DIRECTORY
    if Path(machine.config.data_dir).resolve() != data.resolve():
        raise CommandError(
            f"Its data_dir is not {data}, so `setup` has not made this agent. Run `proconsul leave`, and"
            " move its files away yourself"
        )
    name = actions.SET_ASIDE + time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time()))
    parents = [
        data,
        *([] if machine.directory else [texts.SSH_DATA_DIRECTORY, BACKUPS]),
        machine.folder,
    ]
    places = [parent / name for parent in parents if parent.is_dir() and any(parent.iterdir())]
    if any(place.exists() for place in places):
        raise CommandError("This machine was reset within the last second: repeat the command")
    return places


def plan_reset(
    machine: Installed, places: list[Path], retirement: Retirement | None
) -> list[HostAction]:
    """Returns all steps. `places` is the result of `places_aside`. Raises `CommandError` and `OSError`.

    A fenced machine has no `retirement`, because its identity is the original's.
    """
    leave = actions.LeaveDatacenter(machine)
    plan: list[HostAction]
    if machine.directory:
        plan = [RetireMachine(retirement), leave] if retirement else [leave]
    else:
        plan = list(_of_system(retirement, leave, places[-1]))
    plan += [actions.WithdrawHostNames(machine.directory), *map(actions.SetAside, places)]
    if not machine.has_units:
        plan.append(Announce("Stop its Envoys and any SSH entrance, if they still run"))
    return plan


def _of_system(
    retirement: Retirement | None, leave: HostAction, aside: Path
) -> Iterator[HostAction]:
    draining = [*_sidecar_units(), texts.EDGE_UNIT, texts.SSH_UNIT]
    proxies = [*draining, texts.GATEWAY_UNIT]
    others = [texts.AGENT_UNIT, texts.DNS_UNIT, texts.FIREWALL_UNIT]
    files = UnitFiles.observe([*proxies, *others, texts.SIDECAR_UNIT])
    yield from files.plan_disabling(draining)
    if retirement:
        running = [
            name for name in draining if files.runs_systemd and units.state(name) == "active"
        ]
        yield RetireMachine(retirement, running)
    yield from files.plan_disabling([texts.GATEWAY_UNIT])
    yield leave
    yield from files.plan_disabling(others)
    yield from files.plan_deletion([*proxies, *others, texts.SIDECAR_UNIT])
    if files.runs_systemd:
        yield actions.ReloadUnits()
    yield CreateDirectory(aside)
    yield from _remove_old_accounts(aside)
    yield actions.RemoveTables([tables.AGENT, tables.SERVICES, tables.GATEWAY])
    for path in filter(Path.exists, (texts.HTTP_PROXY_FILE, texts.SSH_HOST_KEY_FILE)):
        yield actions.MoveFile(path, aside / path.name)


def _remove_old_accounts(aside: Path) -> Iterator[HostAction]:
    if accounts := all_accounts():
        yield LockAccounts(accounts)
    for account in accounts:
        if account.keys_file():
            yield actions.MoveFile(
                account.locked_keys_file, aside / f"authorized_keys-{account.user}"
            )
        yield RemoveAccount(account)


def _sidecar_units() -> list[str]:
    """Includes the shared Envoy of devices, and sidecars whose services' files are gone."""
    pattern = f"{texts.SIDECAR_UNIT}?*.service"
    paths = (
        path
        for glob in (f"{pattern}.d", f"*.wants/{pattern}")
        for path in host.UNIT_DIRECTORY.glob(glob)
    )
    return sorted({path.name.rpartition(".service")[0] for path in paths})
