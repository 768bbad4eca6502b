"""`operator raft recover`: makes this server the only voter of a new generation (ADR 54)."""

from __future__ import annotations

import fcntl
import os
import subprocess
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from proconsul.cli.command import columnize, command, out
from proconsul.cli.machine.support import DIR_FLAG, directory_of, machine_errors
from proconsul.client import ApiError
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.domain.base import prepared
from proconsul.domain.operator import quorum_recovery as recovery
from proconsul.domain.operator.standing import ServerReport
from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.installed import Installed
from proconsul.host.privileges import as_owner_of_raft
from proconsul.host.texts import config_directory
from proconsul.raft.recovery import last_members
from proconsul.raft.snapshots import FileSnapshotStore
from proconsul.raft.store import LOCK_FILE, LmdbStore
from proconsul.runtime import atomic_file, regular_file
from proconsul.server.operator import peers_file
from proconsul.server.standing.disk import SET_ASIDE
from proconsul.server.takeover import raft_directory
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.printable import printable

CONTAINER_DATA = Path("/consul/data")
REQUEST_S = 30.0
RESPONSE_S = REQUEST_S + 5
LEADER_S = 120.0
REJOIN_S = 30.0
POLL_S = 0.1


@command(
    string_flag("data-dir", "The data directory. Default: that of `setup`, or of the container."),
    DIR_FLAG,
    bool_flag("dry-run", "Compare the servers' logs, and change nothing."),
    bool_flag("force", "Recover despite a leader, a quorum, a later log, or a stopped agent."),
)
def run(parsed: Parsed) -> None:
    """Gives up on the servers that a datacenter without a leader waits for. Writes that
    only they have are lost. Run it on one running server, as root or as the owner of
    its data. It needs no token. The server restarts as the only voter. All others
    then set their data aside and rejoin, also those that return later.

    $ proconsul operator raft recover -dry-run
    $ proconsul operator raft recover -data-dir=/opt/consul
    """
    if parsed.args or (parsed["data-dir"] and parsed["dir"]):
        raise UsageError("This command takes no arguments, and either -data-dir or -dir")
    with machine_errors("Error recovering the quorum"):
        machine, data_dir = _locate(parsed)
        directory = raft_directory(data_dir)
        if not (directory / "data.mdb").exists():
            raise CommandError(f"There is no raft log in {directory}, so {recovery.NO_STATE}")
        request = recovery.RecoveryRequest(
            time.time() + REQUEST_S, parsed["force"], parsed["dry-run"]
        )
        survivors = _recover(directory, request)
        if request.is_dry_run:
            out("==> Nothing was changed.")
        elif machine and machine.has_units:
            restart(machine, directory, survivors)
        else:
            out(
                "==> The agent exits, and recovers at its next start. Start it, unless a supervisor does."
            )


def _locate(parsed: Parsed) -> tuple[Installed | None, Path]:
    if parsed["data-dir"]:
        return None, Path(parsed["data-dir"])
    if parsed["dir"] or (config_directory(None) / texts.AGENT_FILE).exists():
        machine = Installed.load(directory_of(parsed))
        return machine, Path(machine.config.data_dir)
    if not CONTAINER_DATA.exists():
        raise UsageError("`setup` has not configured this machine: name its data with -data-dir")
    return None, CONTAINER_DATA


def _recover(directory: Path, request: recovery.RecoveryRequest) -> Sequence[ServerReport]:
    """Returns the other servers that have responded."""
    with as_owner_of_raft(directory):
        if _is_running(directory):
            response = _exchange(directory.parent, request)
            _show(response)
            return response.others
        uid = os.geteuid()
        gid = os.getegid()
    if not request.is_forced:
        raise CommandError(
            "Nothing was changed, because the agent is stopped and cannot compare its log with the others."
            " Start it, or add -force"
        )
    if uid == os.getuid():
        _recover_stopped(directory, request)
    else:
        _repeat_as(uid, gid, directory.parent, request)
    out("==> A recovery loses all writes that this server lacks. No other server was asked.")
    return ()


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


def _is_running(directory: Path) -> bool:
    with suppress(FileNotFoundError), (directory / LOCK_FILE).open("r+b") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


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
                    "The agent has not responded: read its log, and repeat the command. If it hangs or"
                    " runs an earlier version, stop it and add -force"
                )
            time.sleep(POLL_S)
        content = regular_file.read(response_file)
        return msgspec.json.decode(content, type=prepared(recovery.RecoveryResponse))
    except ValueError as error:
        raise CommandError(f"The agent's response cannot be read: {error}") from None
    finally:
        request_file.unlink(missing_ok=True)
        response_file.unlink(missing_ok=True)


def _show(response: recovery.RecoveryResponse) -> None:
    """Prints the servers and what is at stake. Raises `CommandError` for a refusal."""
    own = response.own
    rows = [["Server", "Disk", "Term", "Index"]]
    rows += ([row.name, row.disk, *map(str, row.position)] for row in (own, *response.others))
    rows += ([name, "no response", "-", "-"] for name in response.silent)
    out(columnize([list(map(printable, row)) for row in rows]))
    if response.refusal:
        raise CommandError(f"Nothing was changed, because {printable(response.refusal)}")
    out(
        f"==> A recovery keeps the log of {printable(own.name)} up to index {own.last_index}. Later writes"
        " are lost, even if they were acknowledged. Writes that had failed may take effect."
    )
    if response.silent:
        names = printable(", ".join(response.silent))
        out(
            f"==> Such writes may be on {names}, which must not run while cut off from this server."
        )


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


def restart(machine: Installed, directory: Path, survivors: Sequence[ServerReport]) -> None:
    """Restarts the agent. Raises `CommandError` if it gets no leader, or if another recovery wins.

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
    out(f"==> {machine.config.datacenter} has a leader. The other servers rejoin by themselves.")
    if missing:
        names = printable(", ".join(row.name for row in missing))
        out(f"==> It still waits for {names}. A recovery there would replace this one.")


def _wait_for_leader(machine: Installed) -> None:
    deadline = time.monotonic() + LEADER_S
    while time.monotonic() < deadline:
        with suppress(ApiError):
            if machine.client("").get("/v1/status/leader"):
                return
        time.sleep(POLL_S)
    raise CommandError(f"There is still no leader: see `journalctl -u {texts.AGENT_UNIT}`")


def _wait_for_rejoin(machine: Installed, missing: Sequence[ServerReport]) -> Sequence[ServerReport]:
    """Returns the servers that Raft has not listed within `REJOIN_S`."""
    deadline = time.monotonic() + REJOIN_S
    while missing and time.monotonic() < deadline:
        time.sleep(POLL_S)
        with suppress(ApiError):
            peers = machine.client("").get("/v1/status/peers") or ()
            missing = [row for row in missing if row.address not in peers]
    return missing
