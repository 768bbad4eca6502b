"""No test here runs nft or iptables."""

from pathlib import Path

import pytest

from proconsul.host import system as host
from tests.support.fake_firewall import FakeFirewall


@pytest.fixture(autouse=True)
def firewall(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeFirewall:
    monkeypatch.delenv("SUDO_UID", raising=False)
    monkeypatch.setattr(host, "runs_systemd", lambda: False)
    return FakeFirewall(tmp_path, monkeypatch)
