"""Generates spellings of paths, queries and hosts. It knows how servers decode them, but not our patterns."""

from collections.abc import Iterator
from random import Random

_SLASHES = (
    "//", "///", "%2F", "%2f", "\\", "%5C", "%252F", "/%2F", "/./", "/%2e/", ";a=b/", "/;/",
    "%3Bx/",
)  # fmt: skip
_DOTS = ("..", "%2e%2E", ".%2e", "..;x", "%252e.", ".\t.", ".%09.")
_DETOURS = (
    "/x/{}/", "/public/{}/", "/public/a/b/{0}/{0}/{0}/", "/public//{}/", "/public/./{}/",
    "/public/a%2F{0}%2f{0}/", "/public\\{}\\",
)  # fmt: skip
_STARTS = ("//host", "/\\host", "/%2Fhost", "/.//host", "/;/host", "/..", "/public/a/../..")
_ENDS = (
    "/", "//", "/.", "/x/..", ";x", "%2F", "?x=/..", "#", "%00", "%0A", "%20", "%3F", ".", "\t",
    "\x0c", "\x85", "\xa0",
)  # fmt: skip
_FOREIGN_CASES = {"k": ["%E2%84%AA"], "i": ["%C4%B1"], "s": ["%C5%BF"]}


def single_changes(path: str) -> Iterator[str]:
    """Yields every spelling that differs from a path in one place."""
    yield path.upper()
    yield from (start + path for start in _STARTS)
    yield from (path + end for end in _ENDS)
    for at, character in enumerate(path):
        code = f"{ord(character):02x}"
        if character == "/":
            others = [*_SLASHES, *(form.format(dots) for form in _DETOURS for dots in _DOTS)]
        else:
            others = [
                character.swapcase(),
                f"%{code}",
                f"%25{code}",
                f"%%3{code}",
                f"\t{character}",
                f"%0A{character}",
                *_FOREIGN_CASES.get(character, ()),
            ]
        changed = (path[:at] + other + path[at + 1 :] for other in others)
        yield from (spelling for spelling in changed if spelling.startswith("/"))


def spellings_of(path: str, count: int, seed: int = 0) -> list[str]:
    """Returns the path, all its single changes, and `count` random combinations of two to four."""
    random = Random(seed)
    found = [path, *single_changes(path)]
    for _ in range(count):
        spelling = path
        for _ in range(random.randint(2, 4)):
            spelling = random.choice(list(single_changes(spelling)))
        found.append(spelling)
    return list(dict.fromkeys(found))


def query_spellings_of(name: str, value: str) -> list[str]:
    """Returns queries in which some server may find a parameter with this value."""
    names = (name, name.upper(), f"%{ord(name[0]):x}{name[1:]}", f"{name}[]", f"{name}%5B0%5D")
    values = (value, f"%{ord(value[0]):X}{value[1:]}")
    forms = ("{}", "&{}&", "x=?&{}", "x;{}", f"{name}=x&{{}}", f"{name}&{{}}", f"{{}}&{name}=x")
    return [form.format(f"{key}={text}") for key in names for text in values for form in forms]


def host_spellings_of(host: str) -> list[str]:
    """Returns values of `Host` that some server may take for a host."""
    names = (host, host.upper(), host.title(), f"%{ord(host[0]):x}{host[1:]}", f"me@{host}")
    ports = ("", ":", ":80", ":0443", ":x", ":1:2", ":@evil.test", ",evil.test", " evil.test")
    return [name + dots + port for name in names for dots in ("", ".", "..") for port in ports]
