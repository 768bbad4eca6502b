"""The key and the tokens of this machine."""

import re
import uuid
from collections.abc import Callable, Mapping, Sequence
from copy import replace
from dataclasses import dataclass
from pathlib import Path

from proconsul.domain.enrolment.declarations import ServiceDeclaration
from proconsul.domain.enrolment.machines import MANAGEMENT
from proconsul.host.texts import DatacenterSettings
from proconsul.pki.certificates import key_pem_of, load_key
from proconsul.runtime import regular_file
from proconsul.util import defaults


@dataclass(frozen=True, slots=True, repr=False, kw_only=True)
class Credentials:
    """The result of an enrolment."""

    datacenter: DatacenterSettings
    is_first_server: bool
    """True if it starts its datacenter alone."""
    gossip_keys: Sequence[str]
    tokens: Mapping[str, str]
    write_certificate: Callable[[Path], object]
    """Takes the data directory."""
    management_token: str = ""
    """Only for the first server of a primary, and for the founders of a branch."""
    write_state: Callable[[], None] | None = None
    """Writes Raft's directory. Only a server that is rebuilt from a snapshot has it."""
    inherited: tuple[ServiceDeclaration, ...] = ()
    """The services of the machine that had this name."""

    def with_administrator(self, secret: str) -> Credentials:
        """Adds the secret that a branch's server claims as its local management token."""
        return replace(self, tokens={**self.tokens, MANAGEMENT: secret}, management_token=secret)


def new_token() -> str:
    return str(uuid.uuid4())


def read_identity(data_dir: Path) -> tuple[str, str]:
    """Returns the machine's certificate chain and its key, in PEM. Raises `ProconsulError`, `OSError`."""
    both = regular_file.read_text(data_dir / defaults.AGENT_CERT_FILE)
    chain = re.findall(r"(?s)-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----\n", both)
    return "".join(chain), key_pem_of(load_key(both))
