"""Degrade clips for studies that need to know which frames are heavily degraded."""

import numpy as np
from jaxtyping import UInt8
from torch import Tensor

from oasis.data.degrade import recipes
from oasis.data.video.tensors import frames_to_tensor


def degrade(
    clean: UInt8[np.ndarray, "t 4*h 4*w 3"], recipe: str, name: str, seed: int, *, mixed: int = 0
) -> tuple[UInt8[Tensor, "t 3 h w"], list[bool]]:
    """Degrade a clip as `oasis degrade` does, and report which frames are damaged.

    Args:
        clean: The ground-truth frames.
        recipe: The name of the degradation recipe.
        name: The clip's name, which seeds the degradation together with `seed`.
        seed: The random seed.
        mixed: Sample the recipe again until this many leading frames include both damaged and undamaged ones.

    Returns:
        The low-quality frames, and for each frame whether it is damaged. The list is empty for recipes that damage no
            frames.
    """
    generator, noise_seed = recipes.generator_and_noise_seed(name, seed)
    while True:
        sampled = recipes.draw_recipe(recipe, generator, *clean.shape[:3])
        bad = sampled["drawn"].get("bad", [])
        if len({*bad[:mixed]}) != 1:
            lq = np.stack(list(recipes.apply_recipe(sampled, clean, noise_seed)))
            return frames_to_tensor(lq), bad
