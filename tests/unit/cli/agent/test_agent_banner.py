from copy import replace

import pytest

from proconsul.cli.agent.run import banner
from proconsul.config.load import load_config
from proconsul.settings.enrolment import AutoEncryptSection


@pytest.mark.parametrize(
    ("settings", "shown"),
    [
        (AutoEncryptSection(), "false"),
        (AutoEncryptSection(tls=True), "true"),
        (AutoEncryptSection(allow_tls=True), "true"),
    ],
)
def test_the_banner_says_whether_clients_get_their_certificates_from_servers(
    settings: AutoEncryptSection, shown: str
) -> None:
    config = replace(load_config(["-dev"]).config, auto_encrypt=settings)
    assert banner(config, "id").endswith(f"Auto-Encrypt-TLS: {shown}")


def test_the_banner_says_whether_acls_are_on() -> None:
    """Consul #17086."""
    config = load_config(["-dev", "-hcl=acl { enabled = true }"]).config
    assert "ACL Enabled: true\n" in banner(config, "id")
