"""Terraform manages the mesh's configuration. All other resources are in `test_terraform_in_full.py`."""

from pathlib import Path

import pytest

from tests.interop.terraform_support import MESH_RULES, Terraform, https_client

pytestmark = [pytest.mark.peer, pytest.mark.ci]


def test_config_entries_apply_plan_empty_and_are_destroyed(tmp_path: Path) -> None:
    with https_client(tmp_path) as agent:
        terraform = Terraform(tmp_path, agent, "mesh", MESH_RULES)
        assert terraform.converge() == ["http"]
        terraform.destroy()
