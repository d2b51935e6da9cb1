"""Published baseline networks.

Each has a module with a `build` function, and a card of the same name (.yaml) with the sources of its weights. The
networks in spandrel.yaml are built by the spandrel package.
"""
