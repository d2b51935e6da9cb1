"""Step 1: find the units of a network that matter least, and plan variants without them.

`exact` first removes what changes nothing. `planning` then has every `axis` in `axes` rank its units by gradients.
The axes use `coupling` for channels, `dataflow`, `op_graph` and `removable_modules` for blocks,
`static_int8` for precision, `oasis.heads.importance` for heads, and `temporal` for frames. `cropping` fits a backward
pass into memory. `axes` says how to add an axis.
"""
