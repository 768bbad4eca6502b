"""The `Destination` of `service-defaults`: addresses outside the mesh, behind a terminating gateway."""

import hashlib
import re
from collections.abc import Iterator

from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.fields import Tag
from proconsul.util.address import is_ip

ADDRESSES_MAX = 256
"""Each address needs a cluster in every caller, and a part of the listener that all its upstreams share."""
_HOST_NAME = re.compile(r"(?=.{1,253}\Z)[\w-]{1,63}(\.[\w-]{1,63})*\.?", re.ASCII)


class DestinationConfig(GoStruct, frozen=True, gc=False):
    """Each address is an IP address or a host name."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    addresses: list[str] | None = None
    port: Int64 = 0

    def problems(self) -> Iterator[str]:
        """Yields what is wrong with the destination."""
        if not self.addresses:
            yield "Destination must contain at least one valid address"
        elif len(self.addresses) > ADDRESSES_MAX:
            yield f"Destination has more than {ADDRESSES_MAX} addresses: divide it into several services"
            return
        seen: dict[str, str] = {}
        for address in self.addresses or ():
            if "%" in address or not (is_ip(address) or _HOST_NAME.fullmatch(address)):
                yield (
                    f"Destination address '{address}' is invalid: "
                    "give an IP address, or a host name without wildcards"
                )
            elif (subset := destination_subset(address)) in seen:
                yield (
                    f"Duplicate address '{address}' is not allowed: "
                    f"a gateway cannot tell it from '{seen[subset]}'"
                )
            else:
                seen[subset] = address
        if not 0 < self.port < 65536:
            yield f"Invalid Port number {self.port}"


def destination_subset(address: str) -> str:
    """Returns the labels before the service's server name by which a caller selects an address."""
    label = re.sub("[.:]", "-", address.lower())
    if len(label) > 63:
        label = hashlib.sha256(label.encode()).hexdigest()[:32]
    return f"destination.{label}"
