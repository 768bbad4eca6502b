"""`status`: `observer` reads values, `diagnosis` finds their causes, and `advice` words the remedies."""
