"""The steps of `config export`, `config diff` and `config apply`. `gitops` has the rules."""
