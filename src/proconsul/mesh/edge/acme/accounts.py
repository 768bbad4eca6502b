"""The keys of the ACME accounts: one for each directory and e-mail address in use.

They are records, which no API shows and which are not replicated. A new primary creates its own. The URL of
an account is not stored, because the CA finds it by the key.
"""

from collections.abc import Iterable

from msgspec import Struct

from proconsul.domain.mesh.config_entries.acme_certificate import AcmeCertificateConfigEntry
from proconsul.domain.system_metadata import Record
from proconsul.pki.agent_ca import new_key
from proconsul.server.context import ServerContext


class AcmeAccount(Struct, frozen=True):
    id: str
    key_pem: str


ACME_ACCOUNT = Record("acme-account", AcmeAccount)


async def sync_accounts(
    context: ServerContext, entries: Iterable[AcmeCertificateConfigEntry]
) -> dict[str, str]:
    """Creates the entries' keys, and deletes all others. Returns them by ID. Raises Raft's errors."""
    keys = {row.id: row.key_pem for row in context.store.metadata.all(ACME_ACCOUNT).value}
    needed = {entry.account_id for entry in entries}
    for unused in sorted(keys.keys() - needed):
        await context.put_record(ACME_ACCOUNT, None, unused)
        del keys[unused]
    for missing in sorted(needed - keys.keys()):
        keys[missing] = new_key()
        await context.put_record(ACME_ACCOUNT, AcmeAccount(missing, keys[missing]), missing)
    return keys
