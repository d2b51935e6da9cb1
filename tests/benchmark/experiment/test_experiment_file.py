"""The text of an experiment: what it means, what it refuses, and that it gives back the request that wrote it."""

import dataclasses
import itertools
import os
import re
import shlex
import shutil
import warnings
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from messages import assert_mentions, raises_about

from oasis import ModelSpec, ScriptSpec
from oasis.benchmark.entries import SETUP, MethodEntry
from oasis.benchmark.experiment import variables
from oasis.benchmark.experiment.file import experiment_text, read_experiment
from oasis.benchmark.experiment.record import RunRecord, key_of_entry
from oasis.benchmark.experiment.storing import StoredExperiment
from oasis.benchmark.method_selection import with_all_methods
from oasis.benchmark.request import BenchRequest
from oasis.cli import bench as command
from oasis.cli import main


def read(text):
    Path("experiment.yaml").write_text(text, encoding="utf-8")
    return read_experiment(Path("experiment.yaml"))


def test_values_are_read_as_they_were_typed(project):
    request = read(
        "version: 1\nseed: 010\ntiming: No\nvary: {R: [0.50, 1e-3]}\nfigures: {comparison: [011, 15:12]}\nmethods:\n"
        "- &first {title: No, model: tiny, dtype: float16}\n- {<<: *first, title: 1.10}\n- bicubic\n"
    )
    assert (request.seed, request.timing, request.vary) == (10, False, {"R": ("0.50", "1e-3")})
    assert request.figures.comparison == ("011", "15:12")
    assert [(entry.title, entry.dtype) for entry in request.methods] == [
        ("No", "float16"),
        ("1.10", "float16"),
        ("", None),
    ]


@pytest.mark.parametrize(
    ("text", "facts"),
    [
        ("version: 1\nmetric: psnr", "line 2 'metric' mean metrics"),
        ("version: 1\nmethods:\n- model: tiny\n  rooting: a.json", "line 4 'rooting' mean routing"),
        ("version: 1\ntables:\n  main:\n    captoin: A", "line 4 'captoin' mean caption"),
        ("version: 1\n\nlimit: 1", "line 3 limit 1 2"),
        ("version: 1\ntiming: maybe", "line 2 timing maybe true"),
        ("version: 1\nmetrics: [pnsr]", "line 2 pnsr psnr"),
        ("version: 1\nmethods: [{title: A}]", "line 2 model command outputs"),
        ("version: 1\nmethods: {A: tiny}", "line 2 list"),
        ("version: 1\nmethods: [{model: tiny, cite: 'a}\\input{x'}]", "line 2 cite BibTeX"),
        ("version: 1\ntables: {main: {label: 'a b'}}", "line 2 label"),
        ("version: 1\ndata:\nseed: 1", "line 2 data value remove"),
        ("version: 1\ndata: a\ndata: b", "data twice"),
        ("version: 3\nnew: 1", "line 1 version '3' update"),
        ("data: clips", "version missing"),
        ("a0: &0 {a: 1}\n" + "".join(f"a{n + 1}: &{n + 1} {{<<: [*{n}, *{n}]}}\n" for n in range(40)), "aliases"),
        ("version: 2\ndatasets:\n- clips\n- {path: clips, titel: A}", "line 4 'titel' mean title"),
        ("version: 2\ndatasets:\n- {title: A}", "line 3 path"),
    ],
)
def test_a_mistake_gets_its_line_before_anything_runs(project, text, facts, capsys):
    Path("experiment.yaml").write_text(text)
    assert main(["bench", "--config", "experiment.yaml"]) == 2
    assert_mentions(capsys.readouterr().err, facts)
    assert not Path("runs").exists()


def test_a_method_takes_all_options_of_a_model_and_of_a_script():
    assert {*SETUP, "source"} == {field.name for spec in (ModelSpec, ScriptSpec) for field in dataclasses.fields(spec)}


def test_a_method_keeps_the_key_under_which_runs_have_recorded_it():
    setup = {"scale": 4, "cell": "frame,state", "layout": "bchw", "weights": "a.pth"}
    assert key_of_entry(MethodEntry(source="net.py:Net", setup=setup)) == "64a99797376f67cf"


def request_of(words, monkeypatch):
    """Return the request of a command line, and the text of its experiment, which is written into its folder."""
    found = []

    def store(request, *_, **__):
        stored = StoredExperiment.of(with_all_methods(request))
        request.out.mkdir(parents=True, exist_ok=True)
        stored.store(RunRecord(rows=()), backup=None)
        found.append((with_all_methods(request), stored))
        return 0

    monkeypatch.setattr(command, "_run", store)
    assert main(["bench", *words]) == 0
    return found[0]


TITLES = (
    st.text("aB1 .:#'\"é&-", min_size=1, max_size=6)
    .map(str.strip)
    .filter(lambda title: title and " -" not in f" {title}")
)
SOURCES = st.sampled_from(
    [
        ["bicubic"],
        ["./sharp"],
        ["{root}/soft", "--names", "{clip}_x4"],
        ["mine.py:linear", "--layout", "bchw", "--size-multiple", "4", "--stateless"],
        ["mine.py:linear", "--weights", "mine.py", "--value-range", "-1..1"],
        ["tiny", "--routing", "none", "--routing", "a/routing.json", "--dtype", "float16"],
        ["tiny", "--routing", "b/a/routing.json", "--tile", "whole"],
        ["tiny", "--routing", "a/heads.csv:budget:ratio=0.5,statistic=out_err"],
        ['python mine.py {input} {output} --prompt "it\'s  on"', "--exclude", "vae"],
        ["X=1 sh -c 'echo ${X}' {input} {output}", "--clone", "soft", "--python", "python3"],
    ]
)
OPTIONS = st.dictionaries(
    st.sampled_from(["--data", "--limit", "--metrics", "--budget", "--seed", "--figure", "--reported", "--align"]),
    st.integers(0, 1),
)
VALUES = {
    "--data": ("clips", "{root}/clips"),
    "--limit": ("2", "30"),
    "--metrics": ("default,niqe", "psnr,mine.py:linear"),
    "--budget": ("1h30m", "0.5"),
    "--seed": ("0", "7"),
    "--figure": ("011", "a:1:0,0,8x8"),
    "--reported": ("mine.py", "a/heads.csv"),
    "--align": ("as-is", "matrix:output=601,reference=601"),
}


def meaning(request):
    """Return a request with the contents of the files that are copied, and with absolute paths from the project."""
    text = experiment_text(dataclasses.replace(request, name="", reported=None)).replace(f"{Path.cwd()}/", "")
    for entry in request.methods:
        for path in (routing.partition(":")[0] for routing in entry.routing if routing != "none"):
            text = text.replace(f" {path}", f" {Path(path).read_text()}").replace(
                f"'{path}", f"'{Path(path).read_text()}"
            )
    return text.replace("./", "").split(), request.reported and request.reported.read_text()


@settings(max_examples=30, deadline=None, derandomize=True, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    st.dictionaries(TITLES, SOURCES, min_size=1, max_size=3), OPTIONS, st.sampled_from(["runs/bench", "out", "../out"])
)
def test_the_file_gives_the_same_request_from_a_copy_at_another_path(project, monkeypatch, methods, options, out):
    original, copy = project.parent / "one" / "project", project.parent / "two" / "deeper" / "copy" / "project"
    os.chdir(project)
    for folder in ("one", "two"):
        shutil.rmtree(project.parent / folder, ignore_errors=True)
    os.chdir(shutil.copytree(project, original))
    for name in ("a/routing.json", "b/a/routing.json", "a/heads.csv"):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(name.upper())
    words = [word for name, index in options.items() for word in (name, VALUES[name][index])]
    words += [word for title, (source, *rest) in methods.items() for word in ("--method", f"{title}={source}", *rest)]
    first, stored = request_of([*(word.replace("{root}", str(original)) for word in words), "--out", out], monkeypatch)
    expected, text = meaning(first), Path(out, "experiment.yaml").read_text()
    assert str(project.parent) not in text
    shutil.move(original.parent, copy.parent)
    os.chdir(copy)
    shutil.rmtree("a")  # the copies of the routings are enough
    second, again = request_of(["--config", f"{out}/experiment.yaml", "--out", out], monkeypatch)
    assert meaning(second) == expected
    assert again.request == stored.request and Path(out, "experiment.yaml").read_text() == text


def test_secrets_and_folders_become_variables_that_give_the_same_arguments(project, monkeypatch):
    monkeypatch.setenv("HF_TOKEN", "hf_abcdefghijkl")
    commands = [
        f"{project}/infer.sh {{input}} {{output}} --token hf_abcdefghijkl --password 'a b$c'",
        "./infer.sh {input} {output} --password other",
    ]
    _, stored = request_of([f"--method=m{number}={text}" for number, text in enumerate(commands)], monkeypatch)
    text = Path("runs/bench/experiment.yaml").read_text()
    assert not any(secret in text for secret in ("hf_abc", "a b$c", "other", str(project)))
    sources = [entry.source for entry in stored.request.methods]
    with raises_about("PASSWORD set"):
        variables.expanded(sources[0], is_command=True)
    monkeypatch.setenv("PASSWORD", "a b$c")
    monkeypatch.setenv("PASSWORD_2", "other")
    assert [shlex.split(variables.expanded(one, is_command=True)) for one in sources] == list(
        map(shlex.split, commands)
    )


@pytest.fixture
def outside(project, tmp_path_factory, monkeypatch):
    """Return a folder outside the project, with clips, outputs and a script."""
    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path_factory.mktemp("cache")))
    return Path(shutil.copytree(project, tmp_path_factory.mktemp("private") / "my files"))


def test_folders_outside_the_project_are_not_in_the_file_but_this_machine_remembers_them(outside, monkeypatch):
    script = shlex.quote(f"{outside}/mine.py")
    command = f"PYTHONPATH=.:{outside.parent}/lib /usr/bin/env python {script} {{input}} {{output}} --cache={script}"
    words = ["--data", f"{outside}/clips", "--method", f"A={outside}/{{KIND}}", "--vary", "KIND=soft,sharp"]
    words += ["--method", f"B={command}", "--method", "C={WHERE}", "--vary", f"WHERE={outside}/soft,{outside}/sharp"]
    first, _ = request_of(words, monkeypatch)
    text = Path("runs/bench/experiment.yaml").read_text()
    assert "private" not in text and "my files" not in text and "/usr/bin/env" in text
    second, _ = request_of(["--config", "runs/bench/experiment.yaml"], monkeypatch)
    assert (second.data, second.vary, second.methods[0]) == (first.data, first.vary, first.methods[0])
    assert shlex.split(variables.expanded(second.methods[1].source, is_command=True)) == shlex.split(command)
    assert Path("runs/bench/experiment.yaml").read_text() == text


def test_another_machine_needs_the_variable_of_a_folder_or_an_option_in_its_place(outside, monkeypatch, capsys):
    request_of(["--data", f"{outside}/clips", "--method", "bicubic"], monkeypatch)
    text = Path("runs/bench/experiment.yaml").read_text()
    (name,) = variables.variables_in(text)
    shutil.rmtree(os.environ["OASIS_WEIGHTS"])
    config = ["--config", "runs/bench/experiment.yaml"]
    assert main(["bench", *config]) == 2
    assert_mentions(capsys.readouterr().err, f"clips {name}")
    assert request_of([*config, "--data", "clips", "--out", "other"], monkeypatch)[0].data[0].path == Path("clips")
    theirs = outside.rename(outside.with_name("theirs"))
    monkeypatch.setenv(name, str(theirs))
    assert request_of(config, monkeypatch)[0].data[0].path == theirs / "clips"
    assert Path("runs/bench/experiment.yaml").read_text() == text


def test_a_run_outside_the_project_does_not_name_it(outside, monkeypatch):
    out = outside.parent / "run"
    first, _ = request_of(["--data", "clips", "--method", "A=mine.py:linear", "--out", str(out)], monkeypatch)
    text, project = (out / "experiment.yaml").read_text(), Path.cwd()
    assert project.parent.name not in text
    os.chdir(out)
    second, _ = request_of(["--config", "experiment.yaml"], monkeypatch)
    assert (project / second.data[0].path).samefile(project / first.data[0].path)
    assert (out / "experiment.yaml").read_text() == text


def test_a_file_that_would_not_repeat_the_run_is_reported(project, monkeypatch):
    monkeypatch.setattr(variables.Secrets, "hidden_model", lambda _, source: source.replace("8", "9"))
    with pytest.warns(UserWarning, match="experiment.yaml.*methods"):
        StoredExperiment.of(with_all_methods(BenchRequest(methods=[MethodEntry(source="mine.py:Net(dim=8)")])))


ODD = st.text("aZ1 .,:=/'\"\\$#&;()é-", max_size=8)
ARGUMENTS = st.lists(
    st.one_of(
        ODD.map(lambda text: [text]),
        st.sampled_from(
            [
                ["MODE=sharp", "--revision", "3f9a1c77d2e04b6aa1f3c0de", "--cls-token", "learned", "--pass", "2"],
                ["--prompt", "the ring bearer and his key: gold", "${NOT_SET}", "$HOME"],
                ["--password", "@secret@", "--api-key=@secret@", "--user", "alice:@word@"],
                ["-c", "a && TOKEN=@word@ b --token \"@word@\" > 'c d'", "X-Api-Key: @word@"],
                ["@outside@/a.pth", "--in=@outside@/clips", "@project@/mine.py", "../up/a.py"],
            ]
        ),
    ),
    max_size=4,
)
KEYWORDS = st.dictionaries(
    st.sampled_from(["dim", "cls_token", "mode", "weights_key", "config"]),
    st.one_of(ODD, st.sampled_from([True, None, 8, (1, "a b"), {"a": 0.5}, "@outside@/a.yaml", "@project@/a.yaml"])),
)
FOLDERS = st.text("aZ1 .,:='$#&()é-", min_size=1, max_size=6).map(lambda name: f"nda{name}x")


@pytest.mark.slow
@settings(max_examples=30, deadline=None, derandomize=True, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(ARGUMENTS, KEYWORDS, FOLDERS, st.sampled_from(["hunter22", "it's a $ecret"]))
def test_odd_commands_arguments_and_paths_are_read_back_as_they_were(
    project, tmp_path_factory, monkeypatch, arguments, keywords, name, secret
):
    monkeypatch.setenv("OASIS_WEIGHTS", str(project / "cache"))
    shutil.rmtree("runs", ignore_errors=True)
    outside = tmp_path_factory.mktemp("private") / name
    (outside / "clips").mkdir(parents=True)
    values = {"secret": secret, "word": "hunter33", "outside": str(outside), "project": str(project)}

    def filled(value):
        return re.sub(r"@(\w+)@", lambda match: values[match[1]], value) if isinstance(value, str) else value

    words = ["MODE=sharp", "sh", "mine.py", "{input}", "{output}", *map(filled, itertools.chain(*arguments))]
    listed = "".join(f"{keyword}={filled(value)!r}, " for keyword, value in keywords.items())
    model = f"mine.py:Net({listed}api_key='hunter33')"
    methods = [f"--method=A={shlex.join(words)}", f"--method=B={model}"]
    with warnings.catch_warnings(action="error"):
        first, _ = request_of([f"--data={outside}/clips", *methods, f"--method=C={outside}/clips"], monkeypatch)
    text = Path("runs/bench/experiment.yaml").read_text()
    assert not re.search("hunter|ecret|private|nda", text) and "MODE=sharp" in text
    with monkeypatch.context() as patch:
        hidden = variables.Secrets()
        hidden.hidden_command(first.methods[0].source), hidden.hidden_model(model)
        for variable, value in hidden.values.items():
            patch.setenv(variable, value)
        patch.setenv("MODE", "soft")
        second, _ = request_of(["--config", "runs/bench/experiment.yaml"], monkeypatch)
        command, code, outputs = (variables.expanded(one.source, is_command=one.is_command) for one in second.methods)
    assert (shlex.split(command), code, outputs) == (words, model, f"{outside}/clips")
    assert second.data == first.data and Path("runs/bench/experiment.yaml").read_text() == text
