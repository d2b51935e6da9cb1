"""Small videos that drift from run to run as generated ones do: things move a little, their look hardly changes."""

import numpy as np
from numpy import ndarray

FRAMES, HEIGHT, WIDTH = 10, 48, 64


def draw_run(seed: int, drift: float = 1.0, prompt: int = 0) -> ndarray:
    """Return the frames of a run, "t h w 3" in uint8; `drift`: how far things lie off, in pixels."""
    scene, run = np.random.default_rng(prompt), np.random.default_rng([prompt, seed])
    rows, columns = np.arange(HEIGHT), np.arange(WIDTH)
    frames = np.full((FRAMES, HEIGHT, WIDTH, 3), 110.0, np.float32)
    for _ in range(14):
        position, speed = scene.uniform(0, 1, 2) * (HEIGHT, WIDTH), scene.normal(0, 0.8, 2)
        size, colour = scene.uniform(2, 9), scene.normal(0, 35, 3)
        off = run.normal(0, drift, 2)
        for time in range(FRAMES):
            row, column = (position + off + speed * time) % (HEIGHT, WIDTH)
            down = np.minimum(abs(rows - row), HEIGHT - abs(rows - row))
            across = np.minimum(abs(columns - column), WIDTH - abs(columns - column))
            blob = np.outer(np.exp(-(down**2) / (2 * size**2)), np.exp(-(across**2) / (2 * size**2)))
            frames[time] += blob[..., None] * colour
    frames += scene.normal(0, 4, frames.shape) + run.normal(0, 0.5, frames.shape) + run.normal(0, 0.1, 3)
    return np.clip(frames.round(), 0, 255).astype(np.uint8)
