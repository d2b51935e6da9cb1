"""Datasets and their cards, `video` files, built-in clips, degradations, and published weights.

The sample loaders of scikit-image and scikit-learn may download, so photographs are read by path.
"""

# Names of the clips that come with this package: all, those for training, those for testing.
BUILTIN = ("builtin", "builtin-train", "builtin-test")
