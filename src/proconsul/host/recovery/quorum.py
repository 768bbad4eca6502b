"""Makes this server the only voter of a new generation (docs/design/consensus.md)."""

import os
import subprocess
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from proconsul.client import ApiError
from proconsul.domain.operator import quorum_recovery as recovery
from proconsul.domain.operator.standing import StandingReport
from proconsul.host import raft_log, texts
from proconsul.host import system as host
from proconsul.host.installed import Installed
from proconsul.host.privileges import as_owner_of_raft
from proconsul.raft.recovery import last_members
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LmdbStore
from proconsul.runtime import atomic_file, regular_file
from proconsul.server.lifecycle.takeover import raft_directory
from proconsul.server.operator import peers_file
from proconsul.server.standing.disk import SET_ASIDE
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.printable import printable

CONTAINER_DATA = Path("/consul/data")
REQUEST_S = 30.0
RESPONSE_S = REQUEST_S + 5
LEADER_S = 120.0
REJOIN_S = 30.0
POLL_S = 0.1


def locate(directory: Path | None, data_dir: Path | None) -> tuple[Installed | None, Path]:
    """Returns the machine if `setup` has configured it, and Raft's directory. Raises `CommandError`."""
    machine = None
    if data_dir is None:
        if directory or (texts.CONFIG_DIRECTORY / texts.AGENT_FILE).exists():
            machine = Installed.load(directory)
        elif not CONTAINER_DATA.exists():
            raise UsageError(
                "`setup` has not configured this machine: name its data with -data-dir"
            )
        data_dir = Path(machine.config.data_dir) if machine else CONTAINER_DATA
    raft = raft_directory(data_dir)
    if not (raft / "data.mdb").exists():
        raise CommandError(f"There is no raft log in {raft}, so {recovery.NO_STATE}")
    return machine, raft


def request_recovery(
    directory: Path, *, is_forced: bool, is_dry_run: bool
) -> recovery.RecoveryResponse | None:
    """Has the server recover at its next start. Raises `CommandError`, `ProconsulError`, `OSError`.

    Returns the agent's response, which may be a refusal, or None if the agent is stopped.
    """
    request = recovery.RecoveryRequest(time.time() + REQUEST_S, is_forced, is_dry_run)
    with as_owner_of_raft(directory):
        if raft_log.is_in_use(directory):
            return _exchange(directory.parent, request)
        uid = os.geteuid()
        gid = os.getegid()
    if not is_forced:
        raise CommandError(
            "Nothing was changed, because the agent is stopped and cannot compare its log with the others."
            " Start it, or add -force"
        )
    if uid == os.getuid():
        _recover_stopped(directory, request)
    else:
        _repeat_as(uid, gid, directory.parent, request)
    return None


def _repeat_as(uid: int, gid: int, data_dir: Path, request: recovery.RecoveryRequest) -> None:
    """LMDB trusts its file, so a process that could become root again must not open the agent's."""
    flags = ["-force", f"-data-dir={data_dir}", f"-dry-run={request.is_dry_run}"]
    child = subprocess.run(
        [host.program(), *recovery.COMMAND[1:], *flags],
        user=uid,
        group=gid,
        extra_groups=(),
        env={},
        start_new_session=True,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    if child.returncode:
        reason = printable(child.stderr.decode(errors="replace").strip())
        raise CommandError(reason or f"Reading the log failed with status {child.returncode}")


def _exchange(data_dir: Path, request: recovery.RecoveryRequest) -> recovery.RecoveryResponse:
    request_file = data_dir / recovery.REQUEST_FILE
    response_file = data_dir / recovery.RESPONSE_FILE
    response_file.unlink(missing_ok=True)
    deadline = time.monotonic() + RESPONSE_S
    try:
        atomic_file.replace(request_file, msgspec.json.encode(request).decode())
        while not response_file.exists():
            if time.monotonic() > deadline:
                raise CommandError(
                    "The agent has not responded: read its log, and repeat the command. If it hangs,"
                    " stop it and add -force"
                )
            time.sleep(POLL_S)
        content = regular_file.read(response_file)
        return msgspec.json.decode(content, type=recovery.RecoveryResponse)
    except ValueError as error:
        raise CommandError(f"The agent's response cannot be read: {error}") from None
    finally:
        request_file.unlink(missing_ok=True)
        response_file.unlink(missing_ok=True)


def _recover_stopped(directory: Path, request: recovery.RecoveryRequest) -> None:
    with closing(LmdbStore(directory)) as store:
        servers = last_members(store, FileSnapshotStore(directory)).servers
        if not servers:
            raise CommandError(f"Nothing was changed, because {recovery.NO_STATE}")
        node_id = regular_file.read_text(directory.parent / "node-id").strip()
        own = next((row for row in servers if row.id == node_id), None)
        if own is None:
            raise CommandError(
                f"The log does not list this server: start it, or follow {directory / 'peers.info'}"
            )
        if not request.is_dry_run:
            peers_file.write_alone(directory, own.id, own.address)


def restart(
    machine: Installed, directory: Path, survivors: Sequence[StandingReport]
) -> Sequence[StandingReport]:
    """Restarts the agent, and returns the survivors that have not rejoined yet.

    Raises `CommandError` if it gets no leader, or if another recovery wins.
    A survivor cannot see this recovery during the restart, and may begin its own until it has rejoined.
    """
    pattern = f"{directory.name}{SET_ASIDE}*"
    earlier = set(directory.parent.glob(pattern))
    host.run("systemctl", "restart", texts.AGENT_UNIT)
    _wait_for_leader(machine)
    missing = _wait_for_rejoin(machine, survivors)
    if kept := set(directory.parent.glob(pattern)) - earlier:
        raise CommandError(
            "A later recovery on another server has replaced this one, so do not repeat the command."
            f" This server rejoins, and keeps its own state in {printable(str(min(kept)))}"
        )
    return missing


def _wait_for_leader(machine: Installed) -> None:
    deadline = time.monotonic() + LEADER_S
    while time.monotonic() < deadline:
        with suppress(ApiError):
            if machine.client("").status.leader():
                return
        time.sleep(POLL_S)
    raise CommandError(f"There is still no leader: see `journalctl -u {texts.AGENT_UNIT}`")


def _wait_for_rejoin(
    machine: Installed, missing: Sequence[StandingReport]
) -> Sequence[StandingReport]:
    """Returns the servers that Raft has not listed within `REJOIN_S`."""
    deadline = time.monotonic() + REJOIN_S
    while missing and time.monotonic() < deadline:
        time.sleep(POLL_S)
        with suppress(ApiError):
            peers = machine.client("").status.peers()
            missing = [row for row in missing if row.address not in peers]
    return missing
