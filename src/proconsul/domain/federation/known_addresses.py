"""Which addresses of a relay its outbound-only sites know. Nobody can dial them to announce a new one."""

from msgspec import Struct

from proconsul.domain.system_metadata import Record


class KnownAddresses(Struct, frozen=True):
    """It is a part of snapshots, so that a restored relay notices that it has moved."""

    by_site: dict[str, tuple[str, ...]]
    """The sorted WAN addresses that our gateways had when each site was last in contact."""


KNOWN_ADDRESSES = Record("known-addresses", KnownAddresses)
