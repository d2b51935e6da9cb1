"""Weights of R, G and B in luma. NumPy only, so that code without torch or PyAV can use them."""

import numpy as np

BT601 = np.array([0.299, 0.587, 0.114])
"""BT.601 in full range: 0..255 for 8-bit RGB."""
BT601_LIMITED = np.array([65.481, 128.553, 24.966]) / 255
"""BT.601 in limited range: 16..235 after adding 16, as MATLAB's rgb2ycbcr and BasicSR compute it."""
BT709 = np.array([0.2126, 0.7152, 0.0722])
"""BT.709 in full range."""
