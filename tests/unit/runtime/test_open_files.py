"""The limit of open files is raised as far as it may be."""

import subprocess
import sys

import pytest

_PROGRAM = """
import resource, sys
from proconsul.runtime.open_files import allow_open_files
resource.setrlimit(resource.RLIMIT_NOFILE, (100, 500))
allow_open_files(int(sys.argv[1]))
print(resource.getrlimit(resource.RLIMIT_NOFILE))
"""


@pytest.mark.parametrize(("wanted", "soft"), [(50, 100), (300, 300), (9000, 500)])
def test_the_soft_limit_rises_up_to_the_hard_one_and_never_falls(wanted: int, soft: int) -> None:
    shown = subprocess.check_output([sys.executable, "-c", _PROGRAM, str(wanted)], text=True)
    assert shown == f"({soft}, 500)\n"
