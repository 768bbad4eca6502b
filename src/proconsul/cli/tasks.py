"""The tasks by which the help groups commands.

The everyday ones come first, and a subcommand inherits the task of its group. There is one way to say each
thing: one command for each job, and `-format json` for JSON, because Consul's commands spell it so.
"""

TASKS: dict[str, tuple[str, ...]] = {
    "Every day": (
        "status",
        "federation status",
        "mesh why",
        "mesh top",
        "services add",
        "intention create",
        "federation invite",
        "setup",
    ),
    "Run applications": ("services", "intention", "config", "kv", "catalog", "connect", "maint"),
    "Manage sites and machines": ("federation", "machines", "peering", "members", "reset"),
    "Control access": (
        "people",
        "acl",
        "login",
        "logout",
        "certificates",
        "tls",
        "keyring",
        "keygen",
    ),
    "Find faults": ("mesh", "troubleshoot", "monitor", "debug", "info", "rtt", "version"),
    "Back up and recover": (
        "snapshot",
        "operator",
        "federation promote",
        "federation conflicts",
        "federation follow-primary",
    ),
    "Run an agent by hand": ("agent", "validate", "reload", "join", "leave", "force-leave"),
    "Coordinate scripts": ("lock", "watch", "event", "exec"),
    "Try it, or replace Consul": ("dev", "migrate"),
}
"""The commands and groups of each task, in the order of the help."""


def task_of(name: str) -> str:
    """Returns the task of a command or a group, which is its group's unless `TASKS` names it itself.

    Returns "" if `TASKS` has neither.
    """
    own = next((title for title, names in TASKS.items() if name in names), "")
    group = name.rpartition(" ")[0]
    return own or (group and task_of(group))
