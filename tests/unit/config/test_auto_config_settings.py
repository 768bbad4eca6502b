"""The examples of the guides load, and unsafe settings of `auto_config` are refused."""

from pathlib import Path

import pytest

from proconsul.config.load import load_config
from proconsul.domain.acl.claims import JwtConfig
from proconsul.domain.enrolment.auto_config import IntroRules
from proconsul.domain.mesh.ca.vault_config import parse_vault
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ProconsulError

DOCS = Path(__file__).parents[3] / "docs"
SERVER = 'server = true cert_file = "c" key_file = "k" acl { enabled = true }'


def example(page: str, number: int, more: str) -> AgentConfig:
    block = (DOCS / page).read_text().split("```")[2 * number + 1].partition("\n")[2]
    flags = ["-data-dir=/nonexistent", "-bind=127.0.0.1", "-hcl", block, "-hcl", more]
    return load_config(flags, to_run_here=False).config


def auto_config_example(number: int, more: str) -> AgentConfig:
    blocks = (DOCS / "how-to/certificates.md").read_text().split("```")[1::2]
    numbers = [at for at, block in enumerate(blocks) if block.startswith("text\nauto_config")]
    return example("how-to/certificates.md", numbers[number], more)


def test_a_node_name_cannot_change_an_assertion() -> None:
    rules = auto_config_example(0, SERVER).auto_config.rules
    assert rules is not None
    assert rules.assertions_for("Web-1") == ['value.node_name == "web-1"']
    with pytest.raises(ProconsulError, match="node_name"):
        rules.assertions_for('a" or value.node_name != "a')


def test_a_client_sends_its_jwt_only_to_verified_servers() -> None:
    with pytest.raises(ProconsulError, match="needs ca_file and verify_outgoing"):
        auto_config_example(1, "server = false")


def test_single_use_of_jwts_is_not_promised() -> None:
    once = "auto_config { authorization { static { allow_reuse = false } } }"
    with pytest.raises(ProconsulError, match="allow_reuse = false cannot be enforced"):
        auto_config_example(0, f"{SERVER} {once}")


def test_nested_blocks_configure_the_login_to_vault() -> None:
    access = parse_vault(example("how-to/integrations.md", 4, SERVER).connect.ca_config).access
    assert dict(access.auth_params)["role_id_file_path"] == "/run/secrets/vault/role-id"


def test_other_logins_to_vault_are_refused() -> None:
    settings = {"Address": "https://vault", "RootPKIPath": "a", "IntermediatePKIPath": "b"}
    with pytest.raises(ProconsulError, match='"aws" is not supported'):
        parse_vault({**settings, "AuthMethod": {"Type": "aws"}})


@pytest.mark.parametrize("node", ["_web", "rack/7:web@eu", "büro-1"])
def test_a_node_name_need_not_be_a_host_name(node: str) -> None:
    """Consul #15370."""
    rules = IntroRules(JwtConfig(), ('value.node == "${node}"',))
    assert rules.assertions_for(node) == [f'value.node == "{node}"']
