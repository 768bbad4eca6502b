"""The TLS settings of a port. `config.tls` applies the overrides of each port, and checks the result."""

from typing import Annotated

from proconsul.settings.declare import Block, Setting, SettingGroup
from proconsul.settings.rules import is_zero

_VERSIONS = {
    "TLS_AUTO": "tls12", "TLSv1_0": "tls10", "TLSv1_1": "tls11", "TLSv1_2": "tls12",
    "TLSv1_3": "tls13",
}  # fmt: skip
"""The names in Consul 1.12 and later, and ours, which are the older ones."""


def _version(_key: str, name: str) -> str:
    return _VERSIONS.get(name, name)


class Tls(SettingGroup, frozen=True):
    """The TLS settings between agents, or of the ports for clients and proxies."""

    block = Block("tls.defaults.{}", reloadable=True)

    ca_file: Annotated[str, Setting(alias="ca_file")] = ""
    """A PEM file with the authorities that peers' certificates are verified with. An issuing CA needs no
    root."""
    ca_path: Annotated[str, Setting(alias="ca_path")] = ""
    """A directory of such files, with its subdirectories."""
    cert_file: Annotated[str, Setting(alias="cert_file")] = ""
    """The agent's certificate, as PEM. A server's must be valid for `server.DATACENTER.DOMAIN`."""
    key_file: Annotated[str, Setting(alias="key_file", secret=True)] = ""
    """The private key of that certificate, as PEM."""
    min_version: Annotated[
        str,
        Setting(
            "tls.defaults.tls_{}",
            alias="tls_min_version",
            default_if=is_zero,
            rule=_version,
            debug="TLS{}",
        ),
    ] = "tls12"
    """`TLSv1_0` to `TLSv1_3`, also written `tls10` to `tls13`. Default: `"TLSv1_2"`."""
    cipher_suites: Annotated[
        str, Setting("tls.defaults.tls_{}", alias="tls_cipher_suites", debug="")
    ] = ""
    """IANA's names of the ECDHE suites for TLS 1.2, separated by commas. Those of TLS 1.3 are fixed. Default:
    OpenSSL's."""
    ecdh_curves: Annotated[str, Setting("tls.defaults.tls_{}", debug="TLSECDHCurves")] = ""
    """The curves for the key exchange, separated by commas: `X25519MLKEM768`, `X25519`, `P-256`, `P-384` or
    `P-521`. The first needs OpenSSL 3.5, and is otherwise left out with a warning. Default: OpenSSL's."""
    verify_incoming: Annotated[bool, Setting(alias="verify_incoming")] = False
    """Requires a client certificate from the CA. The older spelling does not apply to gRPC. A server
    whose ACLs deny must set it to found a cluster beyond loopback, if only to `false`."""
    verify_outgoing: Annotated[bool, Setting(alias="verify_outgoing")] = False
    """Connects to servers only with TLS, and verifies that the CA signed their certificates."""
    verify_server_hostname: Annotated[bool, Setting(alias="verify_server_hostname")] = False
    """Also verifies the server's name. Without it, any agent with a certificate can pose as a server."""

    # Topic: Other TLS settings
    server_name: Annotated[str, Setting("{}")] = ""
    """With `enable_agent_tls_for_checks`: the name that checks expect in certificates. Default: the node's
    name."""
    verify_incoming_rpc: Annotated[bool, Setting("{}")] = False
    """An older way to turn on `tls.internal_rpc.verify_incoming`, which counts if both are set."""
    verify_incoming_https: Annotated[bool, Setting("{}")] = False
    """An older way to turn on `tls.https.verify_incoming`, which counts if both are set."""
    prefer_server_cipher_suites: Annotated[bool, Setting("tls_{}", debug="TLS{}")] = False
    """It has no effect, because the server's order of suites always counts."""

    @property
    def has_ca(self) -> bool:
        return bool(self.ca_file or self.ca_path)

    @property
    def has_certificate(self) -> bool:
        return bool(self.cert_file and self.key_file)

    @property
    def verifies_incoming_rpc(self) -> bool:
        return self.verify_incoming or self.verify_incoming_rpc

    @property
    def verifies_incoming_https(self) -> bool:
        return self.verify_incoming or self.verify_incoming_https
