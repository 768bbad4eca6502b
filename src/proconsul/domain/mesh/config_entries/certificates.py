"""The config entries with the certificates that API gateways show to their callers."""

from __future__ import annotations

from typing import Annotated

from proconsul.compat.capabilities import Capability
from proconsul.domain.fields import Tag
from proconsul.domain.mesh.config_entries.entry import ConfigEntry

INLINE_CERTIFICATE = "inline-certificate"
FILE_SYSTEM_CERTIFICATE = "file-system-certificate"


class InlineCertificateConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`inline-certificate`: a chain and its key, in PEM."""

    KIND = INLINE_CERTIFICATE
    NEEDS = Capability.SCHEMA_1_16

    certificate: Annotated[str, Tag.KEEP_EMPTY] = ""
    private_key: Annotated[str, Tag.KEEP_EMPTY] = ""


class FileSystemCertificateConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`file-system-certificate`: the paths of a chain and its key on the gateway's machine."""

    KIND = FILE_SYSTEM_CERTIFICATE
    NEEDS = Capability.SCHEMA_1_22

    certificate: str = ""
    private_key: str = ""
