"""The output of `oasis metrics`: metrics, profiles, and published metrics that cannot be reproduced."""

import textwrap

from oasis.core.files import tables, weights_folder
from oasis.data import weights
from oasis.score import custom_metrics, registry
from oasis.score.registry import Metric


def list_metrics() -> list[str]:
    """Return a table of all metrics, the profiles, and the published columns that cannot be reproduced."""
    rows = [
        ("metric", "unit", "better", "needs", "available", "people agree", "among good", "licence"),
        *(
            (m.name, m.unit or "-", m.better, m.needs, weights_state(m), *m.agreement_cells, m.licence.split(",")[0])
            for m in registry.METRICS.values()
        ),
    ]
    text = [
        *tables.align_columns(rows),
        "",
        *_wrap(
            f"people agree: how often a metric agrees with human preference, in {registry.HUMAN_STUDY['pairs']} "
            f"pairs of upscaled videos from {registry.HUMAN_STUDY['sources']} sources, with its confidence interval; "
            "50 % is the random baseline, ? means unknown. Most pairs include a poor upscaler",
            f"among good: the same for pairs of two good upscalers ({', '.join(registry.HUMAN_STUDY['good'])})",
        ),
        "",
        f"weights are stored in {weights_folder()} (OASIS_WEIGHTS); download them with `oasis fetch NAME`",
        "",
        "suffixes, in this order: -cropN crops N pixels from every border (psnr, ssim); -pooled is the PSNR of the "
        "mean squared error;",
        "-everyN scores every Nth frame, -firstN the first N, -skipN all but N at each end, -3f frames 0, 50 and 99;",
        "warping errors take only -everyN, which scores every Nth pair of neighbouring frames;",
        "boundary@chunk-N and boundary@tile-HxW take the chunk or tile size that the method was run with",
        "",
        "profiles:",
    ]
    for profile in registry.PROFILES.values():
        text += _wrap(f"{profile.name}: {', '.join(profile.measures)}", f"  = {profile.reproduces}")
    text += ["", "your own: --metrics FILE.py:FUNCTION, a function of (output, ground truth)"]
    text += [
        f"{name}: {location}, from an installed package" for name, location in custom_metrics.entry_points().items()
    ]
    text += ["", "published columns that cannot be reproduced and are never compared with ours:"]
    for column in registry.IRREPRODUCIBLE:
        text += _wrap(f"{column['column']} of {', '.join(column['papers'])}", f"  {column['reason']}")
    return [*text, "", "`oasis metrics NAME` describes one metric or profile"]


def describe(name: str) -> list[str]:
    """Return the description of one metric or profile."""
    if name in registry.PROFILES:
        profile = registry.PROFILES[name]
        lines = [f"{name}: {profile.reproduces}"]
        for part in profile.measures:
            lines += ["", *_describe_metric(part)]
        return lines
    return _describe_metric(name)


def _describe_metric(name: str) -> list[str]:
    m = registry.find(name)
    better = {"zero": "near 0", "one": "near 1"}.get(m.better, m.better)
    text = [
        *_wrap(name, f"  {m.what}"),
        f"  unit {m.unit or 'none'}; better {better}; needs {m.needs}; version {m.version}",
        *(_wrap(f"  human preference: it {m.people.sentence}") if m.people else []),
        f"  licence {m.licence}",
        f"  source {m.source}",
    ]
    for weight in (weights.WEIGHTS[part] for part in m.weights):
        path = weights_folder() / weight.file
        text += [
            *_wrap(f"  weights {weight.name}: {weights.weights_state(weight.name)} ({path}), {weight.licence}"),
            f"    from {' or '.join(map(str, weight.sources)) or 'no direct download'}",
            f"    sha256 {weight.sha256 or 'not known'}",
        ]
    if m.weights:
        check = f"{m.example.value} by {m.example.source}" if m.example else "no value of the official code is known"
        text += _wrap(f"  check after `oasis fetch`: {check}")
    return text


def weights_state(metric: Metric) -> str:
    """Return "yes" if the weights of a metric are on this machine, else what is wrong."""
    states = {weights.weights_state(name) for name in metric.weights}
    if "wrong" in states:
        return "wrong weights"
    return "no weights" if "missing" in states else "yes"


def _wrap(*paragraphs: str) -> list[str]:
    wrapper = textwrap.TextWrapper(128, subsequent_indent="    ", break_on_hyphens=False, break_long_words=False)
    return [line for paragraph in paragraphs for line in wrapper.wrap(paragraph)]
