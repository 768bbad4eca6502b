"""`agent_ca.enabled` refuses settings that would weaken it or be ignored."""

from pathlib import Path

import pytest

from proconsul.cluster import tls_files
from proconsul.config.load import load_config
from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.util.errors import ProconsulError


def _load(data_dir: Path, setting: str) -> None:
    flags = ["-server", "-bind=127.0.0.1", f"-data-dir={data_dir}"]
    load_config([*flags, "-hcl=agent_ca { enabled = true }", f"-hcl={setting}"])


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("auto_encrypt { allow_tls = true }", "services would pass as agents"),
        ('tls { defaults { ca_file = "ca.pem" } }', "tls.defaults.ca_file cannot be used"),
        ("verify_server_hostname = false", "cannot be turned off"),
        ('agent_ca { cert_ttl = "1s" }', "between 10s and 8760h"),
    ],
)
def test_a_conflicting_setting_is_refused(tmp_path: Path, setting: str, message: str) -> None:
    tls_files.create_first(tmp_path, AgentName("dc1", "s1", True))
    with pytest.raises(ProconsulError, match=message):
        _load(tmp_path, setting)


def test_an_agent_without_its_files_is_referred_to_setup(tmp_path: Path) -> None:
    with pytest.raises(ProconsulError, match="proconsul setup"):
        _load(tmp_path, 'node_name = "s1"')
