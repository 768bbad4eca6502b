"""A key pair from `age-keygen`, for encrypted snapshots in tests."""

PUBLIC_KEY = "age1wstgl8my6z0j00qzndzy3gy5hpgmpde8s9z4qdd5e45r45wdkensn42utf"
PRIVATE_KEY = "AGE-SECRET-KEY-14PAUCL3RF7A9QWTLFHRW45ELNNFQC6CK8U3M72532E07M53PE54Q9QFJ3V"
