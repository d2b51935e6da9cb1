"""Study of how stable head statistics are across clips, resolutions and weights."""
