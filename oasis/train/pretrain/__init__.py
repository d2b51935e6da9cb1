"""Pretrain a Wan in small: diffusers' own classes, so that nothing of it comes from the code that it is to try."""
