"""Settings for Vault as the mesh's CA that must be refused, without their secrets in the message."""

from typing import Any

import pytest

from proconsul.domain.mesh.ca.config import CaConfigError
from proconsul.domain.mesh.ca.vault_config import Mount, parse_vault

SECRET = "hvs.s3cret"
VALID = {
    "Address": "https://vault.example.com:8200/",
    "Token": SECRET,
    "RootPKIPath": "/connect-root/",
    "IntermediatePKIPath": "dc1",
}


def approle(**params: str) -> dict[str, Any]:
    return {"Token": "", "AuthMethod": {"Type": "approle", "Params": params}}


def test_blocks_of_hcl_and_strings_from_consul_are_understood() -> None:
    method = [{"type": b"approle", "params": [{"role_id": b"r", "secret_id": SECRET}]}]
    config = parse_vault(VALID | {"Token": "", "auth_method": method, "namespace": "team"})
    assert config.access.address == "https://vault.example.com:8200"
    assert config.access.auth_params == (("role_id", "r"), ("secret_id", SECRET))
    assert config.root == Mount(path="connect-root", namespace="team")
    assert SECRET not in repr(config)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"RootPKIPath": ""}, "set RootPKIPath"),
        ({"IntermediatePKIPath": ""}, "set an IntermediatePKIPath"),
        ({"IntermediatePKIPath": "connect-root"}, "differs from RootPKIPath"),
        ({"IntermediatePKIPath": "dc1/../sys"}, "IntermediatePKIPath must be a path"),
        ({"RootPKIPath": "root?list=true"}, "RootPKIPath must be a path"),
        ({"Namespace": "a\r\nX-Vault-Token: b"}, "Namespace must be a path"),
        ({"PrivateKey": SECRET}, "remove PrivateKey and RootCert"),
        ({"Token": ""}, "must provide a Vault token"),
        ({"Token": f"{SECRET}\r\nHost: other"}, "printable ASCII"),
        ({"AuthMethod": {"Type": "approle"}}, "but not both"),
        ({"AuthMethod": SECRET}, "AuthMethod must be an object"),
        (approle(secret_id=SECRET), "needs role_id or role_id_file_path"),
        (approle(role_id="r", password=SECRET), "may contain only role_id"),
        ({"Address": f"https://user:{SECRET}@vault"}, "must be Vault's URL"),
        ({"Address": "file:///etc/passwd"}, "must be Vault's URL"),
        ({"CertFile": "client.pem"}, "both CertFile and KeyFile"),
    ],
)
def test_a_wrong_setting_is_named(change: dict[str, Any], message: str) -> None:
    with pytest.raises(CaConfigError, match=message) as refusal:
        parse_vault(VALID | change, needs_root=True)
    assert SECRET not in str(refusal.value)
