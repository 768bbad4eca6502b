"""With `auto_encrypt.allow_tls`, servers also accept agents with a certificate of the mesh CA.

This follows `trackAutoEncryptCARoots` in agent/consul/server.go.
"""

import logging
from copy import replace

from proconsul.net.tls_config import TlsContexts
from proconsul.rpc.blocking import next_change
from proconsul.state.store import Store
from proconsul.util.errors import ConfigError

log = logging.getLogger("proconsul.server")


async def trust_mesh_roots(store: Store, tls: TlsContexts) -> None:
    """Keeps the trusted roots equal to those in the state, until cancelled."""
    while True:
        _, roots, watch = store.connect.roots()
        pems = tuple(root.root_cert for root in roots)
        if pems != tls.auto.ca_pems:
            try:
                tls.update_auto(replace(tls.auto, ca_pems=pems))
            except ConfigError as error:
                log.error("roots of the mesh CA cannot be trusted for AutoEncrypt: %s", error)
        await next_change([watch])
