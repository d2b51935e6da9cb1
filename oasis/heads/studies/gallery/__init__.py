"""Gallery of the attention maps of all heads."""
