"""The command line of a resident helper: an interpreter that loads only one module and its imports.

Our command line and its client would take several MiB for as long as the helper runs. The module can use only
the standard library. It must import all that it needs at its start, since an upgrade may replace the files.
"""

import sys
from pathlib import Path

_UNUSED_MODULES = ("ssl", "bz2", "lzma", "zlib", "compression")
"""`asyncio` and `shutil` import these only if they exist, and `None` in `sys.modules` hides a module."""


def command_line(module: str, *arguments: str) -> list[str]:
    """Returns the arguments of a process that calls `main(*arguments)` of a module of this release."""
    program = (
        f"import sys; sys.path.append(sys.argv[1]); sys.modules.update(dict.fromkeys({_UNUSED_MODULES}));"
        f" from {module} import main; main(*sys.argv[2:])"
    )
    return [sys.executable, "-ISB", "-c", program, str(Path(__file__).parents[2]), *arguments]
