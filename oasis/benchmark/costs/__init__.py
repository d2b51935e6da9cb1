"""The cost job of each method (`jobs`), and the study of OASIS's heads that a default run adds."""
