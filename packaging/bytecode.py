"""Compiles a release for the running Python. The packages' scripts run this (packaging/build.py).

Usage: python bytecode.py RELEASE PREVIOUS_RELEASE

Bytecode has the hash of its source (PEP 552), so it stays valid if an image builder resets the times
of files. `compileall` always compiles such files again, while this reuses those that are still valid.
"""

import py_compile
import sys
from importlib.util import MAGIC_NUMBER, cache_from_source, source_hash
from pathlib import Path

_CHECKED_HASH_FLAGS = (0b11).to_bytes(4, "little")


def is_valid(bytecode: Path, source: Path) -> bool:
    header = MAGIC_NUMBER + _CHECKED_HASH_FLAGS + source_hash(source.read_bytes())
    return bytecode.exists() and bytecode.read_bytes().startswith(header)


def compile_release(release: Path, previous: Path) -> None:
    for source in sorted(release.rglob("*.py")):
        bytecode = Path(cache_from_source(str(source)))
        if is_valid(bytecode, source):
            continue
        reusable = previous / bytecode.relative_to(release)
        if is_valid(reusable, source):
            bytecode.parent.mkdir(exist_ok=True)
            bytecode.unlink(missing_ok=True)
            bytecode.hardlink_to(reusable)
        else:
            mode = py_compile.PycInvalidationMode.CHECKED_HASH
            py_compile.compile(str(source), doraise=True, invalidation_mode=mode)


if __name__ == "__main__":
    compile_release(Path(sys.argv[1]), Path(sys.argv[2]))
