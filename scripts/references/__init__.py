"""Generates the pages in docs/reference from the code: `make references`.

Names, types, defaults and flags are read from the program. Meanings are in TOML files, in the folders named
`reference` beside the code that they describe. Neither those nor this package are shipped.
"""
