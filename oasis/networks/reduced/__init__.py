"""What a stored reduced model needs in order to be loaded; `oasis.redundancy` searches for such models.

`recipe` reads and writes the folder. It gets the original from `architecture` and `stored_code`, folds it with
`folding`, changes its layers with `steps`, and attaches the ONNX files with `graphs`.
"""
