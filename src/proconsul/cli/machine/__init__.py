"""The commands with which root looks after this machine. They read its files, and need no token."""
