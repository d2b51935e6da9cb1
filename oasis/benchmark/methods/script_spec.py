"""Descriptions of a method's script: where the user has installed it, and the recipe for calling it."""

import itertools
import math
import os
import re
import shlex
import shutil
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Annotated, Any

from oasis.core.files.records import Field, parse_file
from oasis.errors import UserError

RECIPES = {path.stem: path for path in sorted(Path(__file__).with_name("recipes").glob("*.yaml"))}
_ASSIGNMENT = re.compile(r"[A-Za-z_][A-Za-z0-9_]*=")
_SUFFIXES = (".yaml", ".yml")


@dataclass(frozen=True)
class ScriptSpec:
    """A method for `oasis.bench` that runs as a script, in its own folder and Python environment.

    Attributes:
        source: A command with placeholders, or a recipe, optionally followed by more arguments for its script. A recipe
            is a published name, such as ``"dove"``, or a YAML file. ``"flashvsr@v1.1"`` names one of its versions.
        clone: The folder of the method's code, in which it runs.
        python: The interpreter of its environment, or the environment's folder.
        weights: Its checkpoint, or the folder of its checkpoints.
        frame_multiple: Clips are padded to a length such as ``"8n+5"``, and outputs are cut back.
        size_multiple: Height and width of the input are padded to a multiple of this, and outputs are cropped.
        exclude: Parts or modules that are left out of its parameters, FLOPs and time, by name or by class.
        include: Parts that count although OASIS would leave them out, as it does with metrics.
        formulas: A Python file whose dictionary `FORMULAS` has FLOP formulas for its own operators.
    """

    source: str
    clone: str | Path | None = None
    python: str | Path | None = None
    weights: str | Path | None = None
    frame_multiple: int | str | None = None
    size_multiple: int | None = None
    exclude: Sequence[str] = ()
    include: Sequence[str] = ()
    formulas: str | Path | None = None

    def __post_init__(self) -> None:
        for name in ("source", "clone", "python", "weights", "formulas"):
            if not isinstance(value := getattr(self, name), str | os.PathLike | None):
                raise UserError(f"{name} is {value!r:.80}; it must be a string or a path")
        for name in ("exclude", "include"):
            if not isinstance(value := getattr(self, name), Sequence) or not all(isinstance(x, str) for x in value):
                raise UserError(f"{name} is {value!r:.80}; it must be a list of the names of parts")

    @classmethod
    def from_options(cls, source: str, **options: Any) -> "ScriptSpec":
        """Return a script with the options that follow its --method. Raises UserError for those of models only."""
        if unknown := sorted(options.keys() - {entry.name for entry in fields(cls)}):
            raise UserError(f"--{unknown[0].replace('_', '-')} does not apply to the script {source!r}; leave it out")
        return cls(source, **options)


def _inner_path(value: Field) -> str:
    return value.text(r"(?!.*\.\.)(\./)?\w.*", "a relative path inside the clone")


def _frame_rule(value: Field) -> str:
    return Field("frame_multiple", str(value.value)).text(r"[1-9]\d*(n(\+\d+)?)?", "a number or a rule such as 8n+1")


def _pattern(value: Field) -> str:
    try:
        return re.compile(value.text()).pattern
    except re.error:
        value.refuse("a regular expression")


def _arguments(value: Field) -> str:
    try:
        return shlex.join(shlex.split(value.text()))
    except ValueError:
        value.refuse("arguments with matching quotes")


@dataclass(frozen=True, kw_only=True)
class SpecialCase:
    """Other settings for the clips that meet all given conditions, because the script would fail on them.

    Attributes:
        frames: Condition: the shortest and the longest clip.
        scales: Condition: the upscaling factors.
        max_output_side: Condition: neither side of the output is longer.
        output_divisible_by: Condition: both are multiples of this.
        output_pixels_above: Condition: a frame of the output has more pixels.
        arguments: Added to the command, before the user's.
        output_multiple: Replaces the recipe's.
        gpus: The value of ``{gpus}``, which is otherwise 1. It is halved until the machine has as many.
        caveat: Added to the recipe's.
    """

    frames: tuple[int, int] = (1, sys.maxsize)
    scales: tuple[int, ...] = ()
    max_output_side: int = sys.maxsize
    output_divisible_by: int = 1
    output_pixels_above: int = 0
    arguments: Annotated[str, _arguments] = ""
    output_multiple: int | None = None
    gpus: int = 1
    caveat: str = ""

    def applies_to(self, frames: int, height: int, width: int, scale: int) -> bool:
        """Return whether an input of this size meets the conditions."""
        return (
            self.frames[0] <= frames <= self.frames[1]
            and (not self.scales or scale in self.scales)
            and scale * max(height, width) <= self.max_output_side
            and scale * math.gcd(height, width) % self.output_divisible_by == 0
            and scale**2 * height * width > self.output_pixels_above
        )


def _special_cases(value: Field) -> tuple[SpecialCase, ...]:
    optional = tuple(entry.name for entry in fields(SpecialCase))
    return tuple(item.as_dataclass(SpecialCase, optional) for item in value.items())


@dataclass(frozen=True, kw_only=True)
class Version:
    """A release of a method that has its own script and weights. Its fields replace the recipe's, unless empty."""

    title: str = ""
    command: str = ""
    commit: str = ""
    weights: Annotated[str, _inner_path] = ""


def _versions(value: Field) -> dict[str, Version]:
    if not isinstance(value.value, dict):
        value.refuse("the fields of each version, by its name")
    optional = tuple(entry.name for entry in fields(Version))
    items = value.value.items()
    return {str(name): Field(f"versions.{name}", item).as_dataclass(Version, optional) for name, item in items}


@dataclass(frozen=True, kw_only=True)
class ScriptRecipe:
    """How a published script is called. Paths are relative to its clone.

    Attributes:
        commit: The version of `repository` with which the recipe was tried.
        weights: Where the script expects its weights. Those of the user are linked there.
        weight_files: What the weights contain, if they are a folder.
        scale: The only scale that the script supports, if there is one.
        output_multiple: The input is padded so that the output's height and width are multiples of this.
        untagged_bt601: Whether it writes BT.601 without a tag, as ffmpeg does. HD video would pass for BT.709.
        copies: The source of each text file that the script needs in addition to the clone's.
        replacements: Regular expressions, and what replaces them in the `copies`.
        harmless_error: A regular expression for an error that is ignored if the output is complete.
        caveat: A remark for the table's caption.
        swallowed_error: A regular expression for a line after which the script continues, but its output is wrong.
        optional_files: The remark for the caption if the clone lacks a file, by its path.
        min_output_side: The input is padded so that the output is at least as high and wide.
        downloads: Whether the script downloads models on first use. It then gets an untimed call on a few frames.
        workdir: The folder of the clone in which the command runs.
        links: For a script without a command line: the placeholder of the input or output, by the path that it uses.
        emptied: Folders of the clone that the script is to find empty, except for the `links`.
        frame_multiple: Clips are padded to a length such as ``8n+5``, unless the user passes another rule.
        min_frames: Clips are padded to at least this length.
        special_cases: See `SpecialCase`. The first that applies to a clip is used.
        versions: See `Version`. Unless the user names one, the name of the weights' file or folder decides.
    """

    command: str
    title: str = ""
    repository: str = "its repository"
    commit: str = ""
    weights: Annotated[str, _inner_path] = ""
    weight_files: tuple[str, ...] = ()
    scale: int | None = None
    output_multiple: int = 1
    untagged_bt601: bool = False
    copies: dict[str, str] = field(default_factory=dict)
    replacements: dict[str, str] = field(default_factory=dict)
    harmless_error: Annotated[str, _pattern] = ""
    caveat: str = ""
    swallowed_error: Annotated[str, _pattern] = ""
    optional_files: dict[str, str] = field(default_factory=dict)
    min_output_side: int = 1
    downloads: bool = False
    workdir: Annotated[str, _inner_path] = ""
    links: dict[str, str] = field(default_factory=dict)
    emptied: tuple[str, ...] = ()
    frame_multiple: Annotated[str, _frame_rule] = ""
    min_frames: int | None = None
    special_cases: Annotated[tuple[SpecialCase, ...], _special_cases] = ()
    versions: Annotated[dict[str, Version], _versions] = field(default_factory=dict)

    def in_version(self, name: str) -> "ScriptRecipe":
        """Return the recipe of one version. Raises UserError if there is none of that name."""
        if name not in self.versions:
            advice = f"choose from {', '.join(self.versions)}" if self.versions else "leave it out"
            raise UserError(f"{self.title or 'the recipe'} has no version {name!r}; {advice}")
        changes = {key: value for key, value in vars(self.versions[name]).items() if value}
        return replace(self, versions={}, **changes)

    def case_for(self, frames: int, height: int, width: int, scale: int) -> SpecialCase:
        """Return the special case of an input, or else one that changes nothing."""
        cases = (case for case in self.special_cases if case.applies_to(frames, height, width, scale))
        return next(cases, SpecialCase())


def is_script(text: str) -> bool:
    """Return whether a method is a command or a recipe. A folder of outputs may have the name of a recipe."""
    assignments, words = split_assignments(_words(text))
    program = words[0] if assignments else text.partition(" ")[0]
    first, _ = _split_version(program.lower())
    is_recipe = first.endswith(_SUFFIXES) or (first in RECIPES and not os.path.exists(text))
    return is_recipe or re.search(r"\{(input\w*|output)\}", text) is not None


def split_assignments(words: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split the words of a command into its leading NAME=value, and the rest, which always has the last word."""
    assignments = list(itertools.takewhile(_ASSIGNMENT.match, words[:-1]))
    return assignments, list(words[len(assignments) :])


def begins_with_variable(text: str, clone: str = "", python: str = "") -> bool:
    """Return whether the NAME=value that begins a --method sets an environment variable instead of naming the method.

    It names the method if the value can begin one, as in `mine=python infer.py` and `mine=SEED=1 python infer.py`.

    Args:
        text: The value of --method.
        clone: Its --clone, which may hold the program.
        python: Its --python, whose environment may hold the program.
    """
    assignments, words = split_assignments(_words(text))
    if not assignments or not is_script(text) or words[0].startswith(("-", "{")):
        return False
    name, _, value = assignments[0].partition("=")
    if not value:  # `CUDA_VISIBLE_DEVICES= python`, but not `mine= python`
        return name.isupper() and "_" in name
    if not name.isupper() and words[0].endswith((".py", ".sh")):  # `mine=pyton infer.py` is a misspelled program
        return False
    is_recipe = is_script(value) and "{output}" not in text
    return not (is_recipe or _ASSIGNMENT.match(value) or _is_program(value, clone, python))


def _is_program(word: str, clone: str, python: str) -> bool:
    if word in ("true", "false", "yes"):  # these programs exist, but upscale nothing
        return False
    if word.endswith((".py", ".sh")) or re.fullmatch(r"python[\d.]*", Path(word).name):
        return True
    if os.sep in word:
        return shutil.which(Path(clone).expanduser() / os.path.expanduser(word)) is not None
    interpreter = Path(python).expanduser()
    folders = [str(interpreter.parent), str(interpreter / "bin")] if python else []
    return shutil.which(word, path=os.pathsep.join([*folders, *os.get_exec_path()])) is not None


def _words(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError:  # a command's quotes are checked when it is prepared, and a path may have any
        return text.split()


def load_recipe(name: str) -> ScriptRecipe | None:
    """Return the recipe with a published name or in a YAML file, or None if `name` is neither."""
    name, version = _split_version(name)
    path = RECIPES.get(name.lower(), Path(name))
    if path.suffix.lower() not in _SUFFIXES:
        return None
    recipe = parse_file(path.expanduser(), _parse_recipe)
    return recipe.in_version(version) if version else recipe


def recipe_for(name: str, spec: ScriptSpec) -> ScriptRecipe | None:
    """Return what `load_recipe` does, in the version to which a script's weights belong.

    Raises:
        UserError: If the version is in doubt. The weights of one may load into the code of another without an error.
    """
    recipe = load_recipe(name)
    if recipe is None or not recipe.versions or not spec.clone:
        return recipe
    versions = [recipe.in_version(version) for version in recipe.versions]
    if spec.weights:
        weights = Path(spec.weights).expanduser()
        names = (weights.name, weights.resolve().name)
        fitting = [version for version in versions if Path(version.weights).name in names]
    else:
        present = [version for version in versions if Path(spec.clone, version.weights).expanduser().exists()]
        fitting = present or versions[:1]  # its error then asks for the weights
    if len(fitting) != 1:
        choices = " or ".join(f"{name}@{version}" for version in recipe.versions)
        raise UserError(
            f"each version of {name} has its own code, and it is unclear which belongs to the weights in "
            f"{spec.weights or spec.clone}; pass {choices} in place of {name}"
        )
    return fitting[0]


def _split_version(text: str) -> tuple[str, str]:
    """Split "flashvsr@v1.1" into recipe and version. Any other "@" belongs to a path."""
    name, _, version = text.rpartition("@")
    is_recipe = name.lower() in RECIPES or name.lower().endswith(_SUFFIXES)
    is_path = "/" in version or version.lower().endswith(_SUFFIXES)
    return (name, version) if is_recipe and not is_path else (text, "")


def _parse_recipe(content: Field) -> ScriptRecipe:
    recipe = content.as_dataclass(ScriptRecipe, optional=tuple(entry.name for entry in fields(ScriptRecipe)[1:]))
    for name in ("copies", "links", "emptied"):
        for path in getattr(recipe, name):
            _inner_path(Field(name, path))
    for placeholder in recipe.links.values():
        Field("links", placeholder).text(r"\{(input(_video|_videos|_clips)?|output)\}", "an input or {output}")
    for pattern in recipe.replacements:
        _pattern(Field("replacements", pattern))
    return recipe
