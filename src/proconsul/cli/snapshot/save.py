"""`snapshot save`."""

import io
import tempfile
from pathlib import Path
from typing import IO

from proconsul.cli.command import API_FLAGS, command, connect, out
from proconsul.cli.snapshot.keys import ENCRYPT_FLAG, read_recipients
from proconsul.cli.snapshot.sources import file_argument
from proconsul.client import Client, calls
from proconsul.config.goflags import Parsed, string_flag
from proconsul.domain.operator.types import FOR_CONSUL_HEADER
from proconsul.runtime import portable
from proconsul.runtime.age import AgeError
from proconsul.util.command_errors import CommandError, error_prefix, os_reason
lazy from proconsul.raft.snapshot_archive import ArchiveError, read_archive
lazy from proconsul.runtime.atomic_file import sync_directory


def _with_details(path: Path, wanted: set[str], client: Client) -> Path:
    """Adds facts about the agent to the name of the file, before its extension."""
    if path.suffix == ".age":
        return Path(f"{_with_details(path.with_suffix(''), wanted, client)}.age")
    with error_prefix("Error querying Consul agent"):
        about = client.agent.info()
    details = {
        "version": about.config.version,
        "dc": client.settings.datacenter or about.config.datacenter,
        "node": about.config.node_name,
        "status": "leader" if about.stats["consul"].get("leader") == "true" else "follower",
    }
    if unknown := wanted - details.keys():
        raise CommandError(f'-append-filename has no "{min(unknown)}": use {",".join(details)}')
    with error_prefix("Invalid file name", ValueError):
        return path.with_stem(
            "-".join([path.stem, *(details[key] for key in details if key in wanted)])
        )


def _download(client: Client, for_consul: str, archive: IO[bytes]) -> int:
    """Fills `archive`, and returns its index."""
    response = client.send(calls.snapshot.save(for_consul=for_consul or None), into=archive)
    if for_consul and FOR_CONSUL_HEADER.lower() not in response.headers:
        raise CommandError("this agent has ignored -for-consul: upgrade and restart it")
    return response.index


@command(
    string_flag(
        "append-filename", "What to add to the name of the file: any of version,dc,node,status."
    ),
    string_flag("for-consul", "The version of Consul that will restore it, such as 2.0.4."),
    ENCRYPT_FLAG,
    *API_FLAGS,
    usage="[options] FILE",
)
def save(parsed: Parsed) -> None:
    """Saves the state of the servers at one moment: keys, catalog, sessions, prepared
    queries, intentions and ACLs. The file gets its name only after it was checked. With
    ACLs this needs a token that may do everything, and the file contains all secrets.

    $ proconsul snapshot save backup.snap

    To encrypt it in the age format, name a public key or a file of public keys:

    $ proconsul snapshot save -encrypt-to operators.pub backup.snap.age

    If there is no leader, any server can save it. The last writes may be missing:

    $ proconsul snapshot save -stale backup.snap

    Consul restores only what its version 1.16 reads safely: it gets no later kinds, and
    denials in place of intentions with later fields. To go back to 2.0.4 with those, name
    it. All servers must run proconsul, and Consul 1.16 must never get this file:

    $ proconsul snapshot save -for-consul 2.0.4 back.snap
    """
    path = file_argument(parsed)
    recipients = read_recipients(parsed)
    if path.suffix == ".age" and not recipients:
        raise CommandError(
            f"{path} would not be encrypted: add -encrypt-to, or choose another name"
        )
    client = connect(parsed)
    if parsed["append-filename"]:
        path = _with_details(path, set(parsed["append-filename"].split(",")), client)
    unverified: Path | None = None
    try:
        # The name is random, so that nobody can have created a link with it.
        fd, name = tempfile.mkstemp(prefix=f"{path.name}.unverified-", dir=path.parent)
        unverified = Path(name)
        with open(fd, "w+b") as file:
            archive = io.BytesIO() if recipients else file
            with error_prefix("Error saving snapshot"):
                index = _download(client, parsed["for-consul"], archive)
            archive.seek(0)
            read_archive(archive, None)
            if recipients:
                archive.seek(0)
                with error_prefix("Error encrypting snapshot", AgeError):
                    recipients.encrypt(archive, file)
            file.flush()
            portable.sync_file(file.fileno())
        unverified.replace(path)
        unverified = None
        sync_directory(path.parent)
    except ArchiveError as error:
        raise CommandError(f"Error verifying snapshot file: {error}") from None
    except OSError as error:
        reason = f"open {path}.unverified: {os_reason(error)}"
        raise CommandError(f"Error writing unverified snapshot file: {reason}") from None
    finally:
        if unverified is not None:
            unverified.unlink(missing_ok=True)
    out(f"Saved and verified snapshot to index {index}")
