"""What a stored result depends on, and whether that has changed. Nothing here needs torch.

`dependencies` has the one rule for stale results, and `observation` finds what the user's code has used. A method's
`identity` covers its files and settings. The code of OASIS is no part of it, because most updates change no output;
instead, each record has a hash of the code that made it (`code_version`).
"""
