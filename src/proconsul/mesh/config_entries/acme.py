"""What the write or the deletion of an `acme-certificate` means for other entries (docs/design/calls.md).

Only a request to delete the `acme-certificate` deletes the issued certificate, because the absence of that
entry proves nothing after a promotion. An operator's own certificate is neither replaced nor deleted.
"""

from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.config_entries.acme_certificate import AcmeCertificateConfigEntry
from proconsul.domain.mesh.config_entries.certificates import InlineCertificateConfigEntry
from proconsul.domain.mesh.config_entries.entry import DELETE, ConfigEntry
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.edge.issued import is_issued
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.server.context import ServerContext
from proconsul.server.reads import RequestError
from proconsul.state.store import Store
from proconsul.util.gocase import go_lower
from proconsul.util.goquote import go_quote


def require_one_account(store: Store, entry: ConfigEntry) -> None:
    """Raises `RequestError` if a hostname would have two accounts. Gateways can respond for only one."""
    if not isinstance(entry, AcmeCertificateConfigEntry):
        return
    hostnames = set(entry.hostnames or ())
    for other in store.config_entries.all_of_type(AcmeCertificateConfigEntry).value:
        shared = hostnames.intersection(other.hostnames or ())
        if (
            shared
            and other.account_id != entry.account_id
            and go_lower(other.name) != go_lower(entry.name)
        ):
            raise RequestError(
                f"{min(shared)} is also in the acme-certificate {go_quote(other.name)}, which has "
                "another Directory or Email: use the same, or remove the hostname from one entry"
            )


async def delete_issued(context: ServerContext, name: str) -> None:
    """Deletes the `inline-certificate` of this name, unless an operator wrote it. Raises Raft's errors.

    Only the deletion of its `acme-certificate` leads here. A missing entry alone is no evidence: a primary
    that ran an older release has the certificates, but may never have copied the kind that ordered them.
    """
    entry = InlineCertificateConfigEntry(name=name).normalize()
    request = ConfigEntryRequest(DELETE, context.datacenter, entry)
    await context.settled(MessageType.CONFIG_ENTRY, request)
    stored = context.store.config_entries.of_type(InlineCertificateConfigEntry, name).value
    if stored and is_issued(stored):
        await commit_entry(context, request)
