"""Stored results of the benchmark, and what they belong to. Nothing here needs torch.

A method's `identity` covers everything that its results depend on, and its name is only a label. The `store` appends
`records` under keys that are made of identities and `file_hashes`. `aggregate` turns records into the value of a clip,
for exact and sampled runs alike. `legacy` reads what earlier versions stored.
"""
