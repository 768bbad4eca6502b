"""The settings of Vault as the mesh's CA (`VaultCAProviderConfig`), beyond those of every provider."""

import re
from collections.abc import Mapping
from typing import Any, ClassVar

from msgspec import field

from proconsul.domain.mesh.ca.config import CaConfigError, as_flag, as_text
from proconsul.util.section import Section

VAULT = "vault"
_AUTH_METHODS: dict[str, tuple[tuple[str, ...], tuple[str, ...]]] = {
    "approle": (("role_id", "role_id_file_path"), ("secret_id", "secret_id_file_path")),
    "cert": ((), ("name",)),
    "github": (("token",), ()),
    "jwt": (("jwt", "path"), ("role",)),
    "kubernetes": (("role",), ("jwt", "token_path")),
    **dict.fromkeys(("ldap", "okta", "radius", "userpass"), (("username",), ("password",))),
}
"""The `Params` of each type, in two groups. At least one of the first group is required."""
FILE_PARAMS = {
    "role_id_file_path": "role_id",
    "secret_id_file_path": "secret_id",
    "path": "jwt",
    "token_path": "jwt",
}
"""The `Params` that name a file, and the field of the login that gets its content."""
_SERVICE_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount/token"


class VaultAccess(Section, frozen=True):
    """How to reach Vault and log in. It has either a `token` or an `auth_path`."""

    hidden: ClassVar = frozenset(["token", "auth_params"])

    address: str
    namespace: str
    token: str
    # Stored references to keys have the names from when AppRole was the only method.
    auth_path: str = field(name="approle_path")
    auth_params: tuple[tuple[str, str], ...] = field(name="approle_params")
    ca_file: str
    ca_path: str
    cert_file: str
    key_file: str
    server_name: str
    skip_verify: bool


class Mount(Section, frozen=True):
    """A PKI secrets engine. The path has no slash at either end."""

    path: str
    namespace: str


class VaultConfig(Section, frozen=True):
    access: VaultAccess
    root: Mount
    """Its path may be empty in a secondary."""
    intermediate: Mount


def parse_vault(raw: Mapping[str, Any] | None, *, needs_root: bool = False) -> VaultConfig:
    """Parses and checks the settings. Raises `CaConfigError`, whose message contains no secret."""
    fields = _fields("Config", raw)
    access = _access(fields)
    root, intermediate = (
        Mount(
            path=_path(fields, f"{name}PKIPath"),
            namespace=_path(fields, f"{name}PKINamespace") or access.namespace,
        )
        for name in ("Root", "Intermediate")
    )
    if needs_root and not root.path:
        raise CaConfigError("must provide a valid path to a root PKI backend: set RootPKIPath")
    if not intermediate.path or intermediate == root:
        raise CaConfigError(
            "must provide a valid path for the intermediate PKI backend: "
            "set an IntermediatePKIPath that differs from RootPKIPath"
        )
    if fields.get("privatekey") or fields.get("rootcert"):
        raise CaConfigError("Vault keeps the root and its key: remove PrivateKey and RootCert")
    return VaultConfig(access=access, root=root, intermediate=intermediate)


def auth_params(raw: Mapping[str, Any]) -> dict[str, str]:
    """Returns the `Params` of the `AuthMethod` in the settings. Raises `CaConfigError`."""
    if not (method := _fields("AuthMethod", _fields("Config", raw).get("authmethod"))):
        return {}
    if (kind := _text(method, "Type")) not in _AUTH_METHODS:
        raise CaConfigError(
            f'auth method "{kind}" is not supported: use a Token, or one of {", ".join(_AUTH_METHODS)}'
        )
    (needed, others) = _AUTH_METHODS[kind]
    params = _fields("Params", method.get("params"))
    given = {name: as_text(name, params.pop(_folded(name), None)) for name in needed + others}
    if any(params.values()):
        raise CaConfigError(f"AuthMethod.Params may contain only {', '.join(given)}")
    found = {name: value for name, value in given.items() if value}
    if needed and found.keys().isdisjoint(needed):
        raise CaConfigError(f"AuthMethod.Params needs {' or '.join(needed)}")
    if kind == "kubernetes" and "jwt" not in found:
        found.setdefault("token_path", _SERVICE_ACCOUNT)
    return found


def _access(fields: Mapping[str, Any]) -> VaultAccess:
    token = _text(fields, "Token")
    method = _fields("AuthMethod", fields.get("authmethod"))
    if not token and not method:
        raise CaConfigError("must provide a Vault token or configure a Vault auth method")
    if token and method:
        raise CaConfigError(
            "only one of Vault token or Vault auth method can be provided, but not both"
        )
    if not re.fullmatch(r"[!-~]*", token):
        raise CaConfigError("Token must consist of printable ASCII characters")
    params = auth_params(fields)
    address = _text(fields, "Address").rstrip("/")
    if not re.fullmatch(r"https?://[^\s@?#]+", address):
        raise CaConfigError("Address must be Vault's URL, such as https://vault.example.com:8200")
    if bool(fields.get("certfile")) != bool(fields.get("keyfile")):
        raise CaConfigError("set both CertFile and KeyFile, or neither")
    return VaultAccess(
        address=address,
        namespace=_path(fields, "Namespace"),
        token=token,
        auth_path=_path(method, "MountPath") or _text(method, "Type"),
        auth_params=tuple(params.items()),
        ca_file=_text(fields, "CAFile"),
        ca_path=_text(fields, "CAPath"),
        cert_file=_text(fields, "CertFile"),
        key_file=_text(fields, "KeyFile"),
        server_name=_text(fields, "TLSServerName"),
        skip_verify=as_flag("TLSSkipVerify", fields.get("tlsskipverify")),
    )


def _fields(name: str, block: Any) -> dict[str, Any]:
    """Returns a block by folded keys. HCL wraps blocks in lists, and Consul sends strings as bytes."""
    if isinstance(block, list | tuple) and len(block) == 1:
        block = block[0]
    if block and not isinstance(block, Mapping):
        raise CaConfigError(f"{name} must be an object")
    return {
        _folded(str(key)): value.decode("utf-8", "replace") if isinstance(value, bytes) else value
        for key, value in (block or {}).items()
    }


def _folded(name: str) -> str:
    return name.replace("_", "").lower()


def _text(fields: Mapping[str, Any], name: str) -> str:
    return as_text(name, fields.get(_folded(name))).strip()


def _path(fields: Mapping[str, Any], name: str) -> str:
    path = _text(fields, name).strip("/")
    if ".." in path or not re.fullmatch(r"[\w./-]*", path, re.ASCII):
        raise CaConfigError(f"{name} must be a path of letters, digits, '-', '_' and single dots")
    return path
