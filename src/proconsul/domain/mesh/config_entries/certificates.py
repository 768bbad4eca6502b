"""The config entries with the certificates that API gateways show to their callers."""

from __future__ import annotations

from typing import Annotated

from typing_extensions import override

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.status import EdgeEntry

INLINE_CERTIFICATE = "inline-certificate"
FILE_SYSTEM_CERTIFICATE = "file-system-certificate"


class InlineCertificateConfigEntry(EdgeEntry, frozen=True, gc=False):
    """`inline-certificate`: a chain and its key, in PEM."""

    KIND = INLINE_CERTIFICATE
    NEEDS = Capability.SCHEMA_1_16

    certificate: Annotated[str, Tag.KEEP_EMPTY] = ""
    private_key: Annotated[str, Tag.KEEP_EMPTY] = ""

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        """Returns True if the token may read all private keys. Replication has `acl:write`."""
        return authorizer.mesh_write() or (authorizer.mesh_read() and authorizer.acl_write())


class FileSystemCertificateConfigEntry(EdgeEntry, frozen=True, gc=False):
    """`file-system-certificate`: the paths of a chain and its key on the gateway's machine."""

    KIND = FILE_SYSTEM_CERTIFICATE
    NEEDS = Capability.SCHEMA_1_22

    certificate: str = ""
    private_key: str = ""
