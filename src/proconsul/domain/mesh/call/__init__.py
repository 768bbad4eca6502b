"""The one model of a call: its route, its access and its arrival (docs/design/calls.md).

Proxies, commands, findings and screens ask this package, and decide nothing themselves. It does no I/O. Its
inputs have no defaults, so that a new rule makes each caller supply the facts that it needs. Modules whose
names begin with an underscore are private to the package.
"""
