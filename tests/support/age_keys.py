"""A key pair from `age-keygen`, and a damaged key, for encrypted snapshots in tests."""

PUBLIC_KEY = "age1wstgl8my6z0j00qzndzy3gy5hpgmpde8s9z4qdd5e45r45wdkensn42utf"
PRIVATE_KEY = "AGE-SECRET-KEY-14PAUCL3RF7A9QWTLFHRW45ELNNFQC6CK8U3M72532E07M53PE54Q9QFJ3V"
DAMAGED_RSA_KEY = (
    "ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAAAAQC2uAuSAW6lJcOCLOtSbqczcOgjzumHnPzOvPuaqkqHZNbrHB3GgAOWWRS6"
    "5cMAnRBVzRLRkiuJLD7Z3bzWzp8PTAONhV+evV4ymzmmPvChM8RwxeYAn8syeFEvfIMWSrRLwHgRtoCntxBef6JC7Mlybv/C"
    "aRTy/JA/dBY1wNLkI2Bb1PRqd4QVLPot0GjYzZE3t9yji1G75ChbyvNbbjSl5z1nTYzEsrsKwKBzzA+nIL6wvf6wqOYEtmlU"
    "ryXjIhsjJkyx/3BZx36fx00ZVUjmUz3SKirIv+vmNOOEjmoN0AT+/dxsI+9RNFWYOWYLw4dXAJ6FRsxB3lklQLbIdKpT"
)
"""One wrong character cuts its modulus down to a zero: `AQABAAAAAQ` should be `AQABAAABAQ`."""
