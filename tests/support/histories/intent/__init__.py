"""Histories whose oracle is a model of the operator's intent: a command that succeeds has taken effect.

`model` says what each step means, with the rules in `policy`, `directory`, `calls` and `keys`. They follow
the guides, and import nothing of the product. `commands` takes the same steps with the real command line,
and `checks` compares both.

The main rule is that access which was taken away returns only by a command that says so. `losses` has the
one exception.
"""
