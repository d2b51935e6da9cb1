"""Upscale clips of any length and size in bounded memory, in temporal chunks and spatial tiles."""

from oasis.model.tiling import Tiling, tile_starts
from oasis.upscale.frames import upscale

__all__ = ["Tiling", "tile_starts", "upscale"]
