"""Histories whose oracle is a model of the operator's intent: a command that succeeds has taken effect.

`policy`, `directory`, `keys` and `model` say what each step means. They follow the guides, and import nothing
of the product. `commands` takes the same steps with the real command line, and `checks` compares both.
"""
