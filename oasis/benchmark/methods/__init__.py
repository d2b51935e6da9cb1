"""The kinds of methods. Each has an identity, and makes the output of a clip. Start at `base`."""
