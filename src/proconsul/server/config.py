"""The configuration of a running server."""

from pathlib import Path

from proconsul.cluster.pools import GossipSettings
from proconsul.config.runtime import RuntimeConfig
from proconsul.domain.errors import PermissionDeniedError
from proconsul.net.tls_config import TlsConfig


class ServerConfig(RuntimeConfig, frozen=True, kw_only=True):
    """All settings, and what `app` has prepared from them and from the keys on disk. Add no setting here."""

    lan: GossipSettings
    wan: GossipSettings | None = None
    rpc_tls: TlsConfig = TlsConfig()
    """TLS between agents, as it was at the start."""
    reconcile_s: float = 60.0
    federation_anti_entropy: bool = True

    @property
    def state_dir(self) -> Path | None:
        """The data directory, or None if the whole state is in memory.

        As in Consul, -dev keeps it in memory even with a data directory, which containers always have.
        """
        return None if self.dev_mode else self.data_path

    @property
    def verifies_calling_servers(self) -> bool:
        """True if certificates tell servers from other callers of the server port."""
        has_names = self.rpc_tls.verify_server_hostname or self.federates_through_gateways
        return has_names and self.rpc_tls.verify_incoming

    @property
    def has_proven_callers(self) -> bool:
        """False if ACLs are enabled, but callers of the server port need not prove to be servers."""
        return self.verifies_calling_servers or not self.acl.enabled

    def require_proven_callers(self) -> None:
        """Raises `PermissionDeniedError` unless an RPC between servers may return data that ACLs protect."""
        if not self.has_proven_callers:
            raise PermissionDeniedError("its servers do not set verify_server_hostname")
