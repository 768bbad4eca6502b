"""Draws the layouts and the steps of histories that have only innocent events (`innocent.py`)."""

import random

INNOCENT_SEEDS = range(400_000, 500_000)
INNOCENT_LAYOUTS = {
    "three single": 3,
    "single three": 3,
    "client client": 2,
    "gateway single": 1,
    "single gateway": 1,
    "replica single": 1,
    "single:relay client:branch": 2,
    "single:relay three:branch": 1,
    "client:relay single:branch:outbound-only": 2,
    "single:relay single single:branch": 1,
}
INNOCENT_WEIGHTS = {
    "power_off": 2, "reboot": 2, "set_clock": 3, "boot_at": 4, "pause": 3, "fill_disk": 1, "boot_full": 2,
    "absence": 3, "move": 2, "renumber": 2, "swap": 1, "move_gateway": 2, "move_disk": 3, "replace": 5,
    "boot_unplugged": 2, "calm": 2,
}  # fmt: skip
STEPS = 6
PAUSES_S = (0, 1, 5, 5, 15, 40)
CLOCK_ERRORS_H = ("epoch", "epoch", -96_000, -4800, -2, 2, 100, 9600, 96_000, 630_000)
"""They pass the ends of leaves, of intermediates and of roots, and the year 2038."""
ABSENCES_DAYS = (4, 21, 100, 400)


def innocent_steps(rng: random.Random, layout: dict[str, dict[str, str]]) -> tuple[str, ...]:
    """`layout` has the roles by datacenter and machine."""
    steps: list[str] = []
    while len(steps) < STEPS:
        (kind,) = rng.choices(list(INNOCENT_WEIGHTS), list(INNOCENT_WEIGHTS.values()))
        datacenter = rng.choice(list(layout))
        if (arguments := _arguments(rng, kind, datacenter, layout[datacenter])) is not None:
            steps.append(" ".join(map(str, (kind, *arguments, f"+{rng.choice(PAUSES_S)}"))))
    return tuple(steps)


def _arguments(
    rng: random.Random, kind: str, datacenter: str, roles: dict[str, str]
) -> tuple[object, ...] | None:
    """Returns None if this datacenter does not allow the step."""
    machine = rng.choice(list(roles))
    target = rng.choice((machine, machine, machine, datacenter, datacenter, "all"))
    is_only_voter = [name for name in roles if "server" in roles[name]] == [machine]
    return {
        **dict.fromkeys(("set_clock", "boot_at"), (target, rng.choice(CLOCK_ERRORS_H))),
        **dict.fromkeys(("move", "renumber", "move_disk"), (machine,)),
        "absence": (target, rng.choice(ABSENCES_DAYS)),
        "swap": tuple(rng.sample(list(roles), 2)) if len(roles) > 1 else None,
        "move_gateway": (datacenter,),
        "replace": None if is_only_voter else (machine, rng.choice(("dies", "dies", "leaves"))),
        "calm": (),
    }.get(kind, (target,))
