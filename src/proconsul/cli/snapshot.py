"""`snapshot save`, `restore` and `inspect`."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from proconsul.cli.command import API_FLAGS, Command, connect, out
from proconsul.cli.errors import CommandError, error_prefix, file_errors, os_reason
from proconsul.config.goflags import Parsed

_PATH = "/v1/snapshot"


def _file(parsed: Parsed) -> Path:
    if not parsed.args:
        raise CommandError("Missing FILE argument")
    if len(parsed.args) > 1:
        raise CommandError(f"Too many arguments (expected 1, got {len(parsed.args)})")
    return Path(parsed.args[0])


def _save(parsed: Parsed) -> int:
    from proconsul.raft.snapshot_archive import ArchiveError, read_archive
    from proconsul.raft.snapshots import sync_directory

    path = _file(parsed)
    client = connect(parsed)
    unverified: Path | None = None
    try:
        # The name is random, so that nobody can have created a link with it.
        fd, name = tempfile.mkstemp(prefix=f"{path.name}.unverified-", dir=path.parent)
        unverified = Path(name)
        with open(fd, "w+b") as file:
            with error_prefix("Error saving snapshot"):
                headers = client.download(_PATH, file)
            file.flush()
            os.fsync(file.fileno())
            file.seek(0)
            read_archive(file, None)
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
    out(f"Saved and verified snapshot to index {headers.get('x-consul-index', '0')}")
    return 0


def _restore(parsed: Parsed) -> int:
    path = _file(parsed)
    client = connect(parsed)
    with file_errors("Error opening snapshot file", path):
        file = path.open("rb")
    with file, error_prefix("Error restoring snapshot"):
        client.upload(_PATH, file)
    out("Restored snapshot")
    return 0


def _inspect(parsed: Parsed) -> int:
    from proconsul.raft.snapshot_archive import ArchiveError, read_archive

    path = _file(parsed)
    with (
        file_errors("Error opening snapshot file", path),
        error_prefix("Error verifying snapshot", ArchiveError),
        path.open("rb") as file,
    ):
        meta = read_archive(file, None)
    rows = {
        "ID": meta.id,
        "Size": meta.size,
        "Index": meta.index,
        "Term": meta.term,
        "Version": meta.version,
    }
    width = max(map(len, rows)) + 6
    out("".join(f"{name.ljust(width)}{value}\n" for name, value in rows.items()))
    return 0


SAVE = Command(
    usage="""
Usage: proconsul snapshot save [options] FILE

  Saves the state of the servers at one moment: keys, catalog, sessions, prepared
  queries, intentions and ACLs. The file gets its name only after it was checked. With
  ACLs this needs a token that may do everything, and the file contains all secrets.

      $ proconsul snapshot save backup.snap

  If there is no leader, any server can save it. The last writes may be missing:

      $ proconsul snapshot save -stale backup.snap""",
    run=_save,
    flags=API_FLAGS,
)

RESTORE = Command(
    usage="""
Usage: proconsul snapshot restore [options] FILE

  Replaces the state of all servers by a saved one, ACLs included. It is meant for
  the recovery from a disaster, best into a fresh cluster. All servers should be up
  while it runs. With ACLs it needs a token that may do everything.

      $ proconsul snapshot restore backup.snap""",
    run=_restore,
    flags=API_FLAGS,
)

INSPECT = Command(
    usage="""
Usage: proconsul snapshot inspect [options] FILE

  Checks a snapshot file, and shows its size and how old its state is. No agent is
  needed.

      $ proconsul snapshot inspect backup.snap""",
    run=_inspect,
)
