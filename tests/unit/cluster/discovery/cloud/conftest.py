"""Keeps the clouds' libraries away from this machine's credentials and metadata services."""

import os
from functools import cache
from pathlib import Path

import botocore.session
import pytest

_SHARED_LOADER = cache(botocore.session.create_loader)
"""It reads the large model of EC2 only once."""


@pytest.fixture(autouse=True)
def _outside_any_cloud(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in list(os.environ):
        if name.startswith(("AWS_", "ECS_", "ARM_", "AZURE_", "OS_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
        monkeypatch.setenv(name, str(tmp_path / "none"))
    monkeypatch.setattr(botocore.session, "create_loader", _SHARED_LOADER)
