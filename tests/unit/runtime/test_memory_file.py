"""Some builds of Python lack `os.memfd_create`."""

import os
import ssl
from pathlib import Path

import pytest

from proconsul.net.trust import load_pair
from proconsul.runtime.portable import memory_file
from tests.support.certs import TestAuthority


def test_keys_are_loaded_without_memfd_create(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    files = TestAuthority(tmp_path).issue("agent", ["localhost"])
    load_pair(
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
        Path(files.certificate).read_text(),
        Path(files.key).read_text(),
    )
    with memory_file(b"secret") as descriptor:
        assert Path(f"/dev/fd/{descriptor}").read_bytes() == b"secret"
        assert os.fstat(descriptor).st_nlink == 0
