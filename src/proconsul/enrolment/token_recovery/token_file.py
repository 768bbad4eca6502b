"""The secrets that were issued to this machine, as opposed to those that an operator has set."""

from collections.abc import Mapping
from pathlib import Path

import msgspec

from proconsul.domain.federation.token_ledger import token_hash
from proconsul.runtime.file_format import FileFormat

FILE = "machine-tokens.json"


class OwnTokens(msgspec.Struct, frozen=True):
    """The content of the file."""

    secrets: dict[str, str] = {}
    """The current secrets, by kind of token."""
    retired: tuple[str, ...] = ()
    """The hashes of deleted secrets, which the configuration may still have."""

    def replaced_by(self, secrets: Mapping[str, str]) -> OwnTokens:
        """Returns the file for the secrets of a new enrolment. It retires all others.

        With the same key, the agent then has them revoked. With a new key, the stored registration of a
        gateway still has one, which would pass for an operator's token and hide the new secret.
        """
        former = (*self.retired, *sorted(map(token_hash, self.secrets.values())))
        current = set(map(token_hash, secrets.values()))
        return OwnTokens(dict(secrets), tuple(row for row in former if row not in current))


_FORMAT = FileFormat.of(OwnTokens)


def read(data_dir: Path) -> OwnTokens:
    """Returns no tokens if the file is missing or unreadable."""
    return _FORMAT.read_or_ignore(data_dir / FILE) or OwnTokens()


def write(data_dir: Path, tokens: OwnTokens) -> None:
    """Replaces the file durably. Raises `OSError`."""
    _FORMAT.write(data_dir / FILE, msgspec.json.encode(tokens))
