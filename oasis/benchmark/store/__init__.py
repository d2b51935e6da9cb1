"""Stored results of the benchmark, and what they belong to. Nothing here needs torch.

A method's name is only a label: the `store` appends `records` under keys that are made of identities and `clip_hashes`.
`aggregate` turns records into the value of a clip, for exact and sampled runs alike. `output_files` keeps the last
versions of each output.
"""
