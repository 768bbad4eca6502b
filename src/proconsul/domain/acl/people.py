"""Says which tokens belong to people.

There is no directory of users. A person exists as long as she has SSH keys, or a global token's description
names her, as for machines. Only `acl:write` or a sign-in can set such a description. A workload's login
cannot, because its description always has another prefix. This module does no I/O.

No update can change a person's description. Two providers that give the same name give one person, whose
tokens have the roles of their own method. An administrator can still create tokens that do not name her.

No default policy applies to the rule `dial`. Consul ignores that rule and refuses her, whereas it would drop
a flag on a service identity and grant everything.
"""

import re

from proconsul.domain.acl.types import ACLToken

NAME = re.compile(r"[a-z0-9][a-z0-9._+@'!#^~-]{0,127}")
"""A person's name, such as `ada` or `o'neill@example.com`. It is in lower case. Quote it in commands."""
NAME_RULE = "up to 128 ASCII letters, digits and the characters . _ + @ - ' ! # ^ ~"
LATER_CHARACTERS = frozenset("'!#^~")
"""Those that Entra ID allows too. They need `Capability.PERSON_NAMES`."""
_PREFIX = "person "


def folded(name: str) -> str:
    """Returns an ASCII name in lower case. Others stay invalid: the Kelvin sign must not become a `k`."""
    return name.lower() if name.isascii() else name


def ssh_user_of(name: str) -> str:
    """Returns a person's SSH user name. No name has a `=` or a `/`.

    OpenSSH refuses an apostrophe. In `-J` it takes a `#` for a comment, and the text before it for the host.
    """
    return name.replace("'", "=").replace("#", "/")


def name_of_ssh_user(user: str) -> str:
    """Returns the name that an SSH user name stands for. It may be invalid."""
    return folded(user).replace("=", "'").replace("/", "#")


def description_of(name: str) -> str:
    """Returns the description of a person's tokens. The caller has checked the name against `NAME`."""
    return _PREFIX + name


def person_of(token: ACLToken) -> str:
    """Returns the name of the person to whom a token belongs, or "" for any other token."""
    name = token.description.removeprefix(_PREFIX)
    return name if name != token.description and not token.local and NAME.fullmatch(name) else ""
