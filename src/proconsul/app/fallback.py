"""Decides when an agent uses the copy of the operator's files, and keeps that copy current.

Only an agent under systemd uses the copy, and only if its one configuration directory is from `setup`. Every
run tries the present files first. They must differ from the copy, and the copy must load. It is then used:

- immediately, if a file is unreadable or invalid
- after 30 s, if an address is missing and the machine has those of the copy. An address that appears later
  leaves the agent on the copy until its next start
- after five consecutive failures with the same files, if the start fails otherwise. If the copy fails too,
  the count begins again
- never, if a port of the copy is busy, Raft's directory is locked or damaged, or the machine lacks disk,
  memory or descriptors.

The critical finding `configuration-not-in-force` names the files and the error, and reaches the primary
through the leader's roll call, where a holder of the gossip key can forge it. What looks like a secret is
hidden, and a syntax error has only its position, because the parser quotes the file. A start with the present
files ends the finding. A reload ends it too, unless the files were valid all along and still differ in a
setting that needs a restart.

The docstring of `config.last_good` has the design.
"""

import errno
import hashlib
import json
import logging
import re
from copy import replace
from pathlib import Path

from proconsul.config.addresses import listeners_of
from proconsul.config.errors import MissingAddressError
from proconsul.config.last_good import record
from proconsul.config.last_good.directory import ConfigDirectory
from proconsul.config.last_good.record import FailedStarts, FileTexts, LastGood
from proconsul.config.load import Loaded
from proconsul.config.reload import reloadable
from proconsul.domain.federation.self_check import CONFIG_FAULT_CHARS_MAX
from proconsul.runtime import systemd
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ConfigError, ListenError, NewerDataError
from proconsul.util.exhaustion import NO_RESOURCES, NO_SPACE
from proconsul.util.listing import some_names
from proconsul.util.redact import redact_credentials, redact_keys
lazy from proconsul.raft.core.types import RaftError

log = logging.getLogger("proconsul.agent")

FAILED_STARTS = 5
"""Valid files get this many attempts. With systemd's pause of 2 s, they outlast a fault of 8 s or more."""
_FAULTS_OF_MACHINE = NO_SPACE | NO_RESOURCES | {errno.EADDRINUSE, errno.EIO}
_AFTER_POSITION = re.compile(r"(?<=: At )(\d+:\d+): .*", re.DOTALL)


class ConfigFallback:
    """The copy on a machine from `setup`, during one run of its agent. All methods block.

    Call `read_files` before each load of the present files. Then report how the start or reload has ended.
    """

    def __init__(self, directory: ConfigDirectory, data_dir: Path) -> None:
        self._directory = directory
        self.config_dir = directory.path
        self._data_dir = data_dir
        self._record = record.read(data_dir)
        self._files: FileTexts = {}
        self._copy_in_force: AgentConfig | None = None
        self._were_files_valid = False
        self.fault = ""
        """Which files are not in force, and why. It has no secret, and is empty unless the copy is used."""

    def read_files(self) -> FileTexts:
        """Notes and returns the content of the operator's files."""
        self._files = self._directory.own_files()
        return self._files

    def repeated_error(self) -> str | None:
        """Returns the last error if these files have used up their attempts."""
        failed = self._record.failed if self._record else None
        if failed and failed.digest == self._digest() and failed.count >= FAILED_STARTS:
            return failed.error
        return None

    def load_copy(self) -> Loaded | None:
        """Returns the configuration with the copy, or None if this agent has none that could help.

        An agent that is run by hand has none. Raises `MissingAddressError`.
        """
        if not (self._record and systemd.is_supervised()):
            return None
        if self._record.started == self._record.reloaded == self._directory.own_files():
            return None
        try:
            return self._directory.load_copy(self._record)
        except MissingAddressError:
            raise
        except ConfigError:
            return None

    def use_copy(self, copy: AgentConfig, error: str, *, are_files_valid: bool) -> None:
        """Notes that the agent starts with `copy`, because the present files have led to `error`."""
        self._copy_in_force = copy
        self._were_files_valid = are_files_valid
        reason = _without_secrets(error.replace(f"{self._directory.path}/", ""))
        fault = f"the changes of {some_names(self._changed_names())} are not in force: {reason}"
        self.fault = re.sub(r"[^ -~]", "?", " ".join(fault.split()))[:CONFIG_FAULT_CHARS_MAX]

    def note_started(self) -> None:
        """Saves the files that the agent now serves with, or else the reason why it uses the copy."""
        if self.fault and self._record:
            self._save(replace(self._record, fault=self.fault, failed=None))
        elif self._are_present(self._files):
            self._save(LastGood(self._files, self._files))

    def note_reloaded(self, files: FileTexts, config: AgentConfig) -> None:
        """Saves the reloaded files, and ends the fault unless only a start can show that it is gone.

        A reload proves that the files are valid. It does not prove that a new address can be bound.
        """
        copy = self._copy_in_force
        if not (copy and self._were_files_valid and reloadable(copy, config).needs_restart):
            self._copy_in_force = None
            self.fault = ""
        if self._record:
            reloaded = files if self._are_present(files) else self._record.reloaded
            self._save(replace(self._record, reloaded=reloaded, fault=self.fault))

    def note_failed(self, error: Exception) -> None:
        """Counts a failed start against the present files, if they may have caused it.

        Any other failure, and one with the copy, gives the present files all their attempts again.
        """
        if self._record is None:
            return
        failed = None
        if not self.fault and self._may_be_cause_of(error):
            before = self._record.failed
            count = before.count if before and before.digest == self._digest() else 0
            failed = FailedStarts(self._digest(), count + 1, _without_secrets(str(error)))
        self._save(replace(self._record, failed=failed))

    def _may_be_cause_of(self, error: Exception) -> bool:
        """Returns False for an error that the copy would have met as well, such as a busy port of both."""
        try:
            copy = self.load_copy()
        except MissingAddressError:
            return False
        if copy is None:
            return False
        if isinstance(error, ListenError):
            return not any(error.address in found for found in listeners_of(copy.config).values())
        cause: BaseException | None = error
        while cause is not None:
            if isinstance(cause, RaftError | NewerDataError):
                return False
            if isinstance(cause, OSError) and cause.errno in _FAULTS_OF_MACHINE:
                return False
            cause = cause.__cause__
        return True

    def _changed_names(self) -> list[str]:
        copies = (self._record.started, self._record.reloaded) if self._record else ()
        return sorted({name for copy in copies for name, _ in copy.items() ^ self._files.items()})

    def _are_present(self, files: FileTexts) -> bool:
        """Returns False after an edit since `read_files`. It is then unknown which content was loaded."""
        return self._directory.own_files() == files

    def _digest(self) -> str:
        return hashlib.sha256(json.dumps(self._files).encode()).hexdigest()

    def _save(self, new: LastGood) -> None:
        try:
            if new != self._record:
                record.write(self._data_dir, new)
            self._record = new
        except OSError as error:
            log.warning("the copy of the configuration was not updated: %s", error)


def _without_secrets(error: str) -> str:
    """Returns a text for other machines. Of a syntax error, that is only the position.

    The parser quotes what it has found there, which may be a password or any part of a token without quotes.
    """
    error = _AFTER_POSITION.sub(r"\1", error)
    return redact_keys(redact_credentials(error))
