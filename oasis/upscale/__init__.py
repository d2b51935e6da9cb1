"""Upscale clips of any length and size in bounded memory, in temporal chunks and spatial tiles."""
