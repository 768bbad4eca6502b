"""The config entries with the certificates that API gateways show to their callers."""

import re
from collections.abc import Iterator
from typing import Annotated, Self, override

from msgspec import structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.match_checks import (
    name_problems,
    string_problems,
)
from proconsul.domain.mesh.config_entries.status import EdgeEntry
lazy from proconsul.domain.mesh.config_entries.key_pairs import key_pair_problems

INLINE_CERTIFICATE = "inline-certificate"
FILE_SYSTEM_CERTIFICATE = "file-system-certificate"
_PEM_CERTIFICATE = r"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----\s*"


class InlineCertificateConfigEntry(EdgeEntry, frozen=True, gc=False):
    """`inline-certificate`: a chain and its key, in PEM."""

    KIND = INLINE_CERTIFICATE
    NEEDS = Capability.SCHEMA_1_16

    certificate: Annotated[str, Tag.KEEP_EMPTY] = ""
    private_key: Annotated[str, Tag.KEEP_EMPTY] = ""

    @override
    def __repr__(self) -> str:
        """Keeps the key out of logs and tracebacks."""
        return f"{type(self).__name__}(name={self.name!r}, modify_index={self.modify_index})"

    @override
    def problems(self) -> Iterator[str]:
        yield from name_problems("Name", self.name)
        yield from super().problems()
        yield from key_pair_problems(self.certificate, self.private_key)

    def without_key(self) -> Self:
        """Returns the public part. Consul also accepts a file with the key in it as the certificate."""
        chain = "".join(re.findall(_PEM_CERTIFICATE, self.certificate))
        return structs.replace(self, certificate=chain, private_key="")

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        """The key needs `mesh:write`, or `acl:write` as in replication. `edge.readers` adds the gateways."""
        if self == self.without_key():
            return authorizer.mesh_read()
        return authorizer.mesh_write() or (authorizer.mesh_read() and authorizer.acl_write())


class FileSystemCertificateConfigEntry(EdgeEntry, frozen=True, gc=False):
    """`file-system-certificate`: the paths of a chain and its key on the gateway's machine."""

    KIND = FILE_SYSTEM_CERTIFICATE
    NEEDS = Capability.SCHEMA_1_22

    certificate: str = ""
    private_key: str = ""

    @override
    def problems(self) -> Iterator[str]:
        yield from name_problems("Name", self.name)
        yield from super().problems()
        for field, path in (("Certificate", self.certificate), ("PrivateKey", self.private_key)):
            if not path.startswith("/") or path.endswith("/"):
                yield f"{field} must be the absolute path of a file on the gateway's machine"
            yield from string_problems(field, path)
