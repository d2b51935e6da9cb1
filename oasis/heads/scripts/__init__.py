"""`oasis profile` for a script: run it (`profile`), tabulate its heads (`tables`), try routings (`comparison`)."""
