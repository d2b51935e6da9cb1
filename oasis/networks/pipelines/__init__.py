"""Video diffusion pipelines of diffusers: `loading` reads a folder, and `families` knows each architecture."""
