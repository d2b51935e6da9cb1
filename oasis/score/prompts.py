"""Group generated videos by prompt, because seeds of the same prompt are not independent samples."""

import re
import statistics
from collections.abc import Iterable, Mapping


def find_prompts(clips: Iterable[str]) -> dict[str, str]:
    """Return each clip's prompt if all are named as in VBench (PROMPT-0, PROMPT-1, ...), and otherwise nothing.

    One name with numbers, as in video-0 to video-29, is not taken for a prompt.
    """
    prompt_by_clip = {}
    for clip in clips:
        match = re.fullmatch(r"(.+)-\d+", clip)
        if not match:
            return {}
        prompt_by_clip[clip] = match[1]
    prompts = set(prompt_by_clip.values())
    numbered_from_zero = all(f"{prompt}-0" in prompt_by_clip for prompt in prompts)
    return prompt_by_clip if numbered_from_zero and 1 < len(prompts) < len(prompt_by_clip) else {}


def mean_by_prompt(values: Mapping[str, float], prompt_by_clip: Mapping[str, str]) -> dict[str, float]:
    """Average per-clip values by prompt; a clip without a prompt forms its own group."""
    groups: dict[str, list[float]] = {}
    for clip, value in values.items():
        groups.setdefault(prompt_by_clip.get(clip, clip), []).append(value)
    return {prompt: statistics.fmean(group) for prompt, group in groups.items()}


def describe_prompts(prompt_by_clip: Mapping[str, str]) -> str:
    """Return the sentence that says how clips were counted."""
    return (
        f"judging by their names, the {len(prompt_by_clip)} videos come from {len(set(prompt_by_clip.values()))} "
        "prompts; videos of the same prompt count as one clip, so add prompts to get more clips"
    )
