"""The head explorer: a page that shows the attention of every head, and opens from disk without a server.

`recorder` and `sampled_maps` record the maps, `storage` defines their format, `thinning` fits them into one file,
and `page` combines them with the head statistics. The script is in templates/.
"""
