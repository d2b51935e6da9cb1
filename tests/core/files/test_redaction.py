import pytest

from oasis.core.files.redaction import clean_command, clean_text, hide_secrets


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("WANDB_API_KEY", "correct-horse")


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        ("python a.py --hf-token abc --tile 256", "python a.py --hf-token ${HF_TOKEN} --tile 256"),
        ("python a.py --password='a b' x.api_key=abc", "python a.py --password=${PASSWORD} x.api_key=${X_API_KEY}"),
        ("python a.py correct-horse --key correct-horse", "python a.py ${WANDB_API_KEY} --key ${WANDB_API_KEY}"),
        ("python a.py hf_abcdefghij --id 3f9a1c77d2e04b6aa1f3", "python a.py ${TOKEN} --id ${SECRET}"),
        ("get https://me:pw@host/a/b.pth?sig=1", "get 'https://${LOGIN}@host/a/b.pth?${QUERY}'"),
        ("get -H 'Authorization: Bearer abc'", "get -H 'Authorization: Bearer ${AUTHORIZATION}'"),
        ("get --user me:pw -u me:pw me:pw@host:a", "get --user ${LOGIN} -u ${LOGIN} ${LOGIN}@host:a"),
        ("get -H 'X-Api-Key: abc'", "get -H 'X-Api-Key: ${X_API_KEY}'"),
        ("MODE=fast CUDA_VISIBLE_DEVICES=0,1 python a.py", "MODE=${MODE} CUDA_VISIBLE_DEVICES=0,1 python a.py"),
        ("/home/al/env/bin/python HERE/a.py --in=HERE/x HERE", ".../python a.py --in=x ."),
        ("a '/home/al b/my clips/' /home/al/net.py:Net /a/b/c:/d/e/f", "a '.../my clips' .../net.py:Net .../c:.../f"),
        (
            "oasis flops --model 'KEY=abc python /home/al/a.py {input} {output} --token abc'",
            "oasis flops --model 'KEY=${KEY} python .../a.py {input} {output} --token ${TOKEN}'",
        ),
        (
            "oasis bench --method 'mine=TOKEN=abc /home/al/python a.py {input}'",
            "oasis bench --method 'mine=TOKEN=${TOKEN} .../python a.py {input}'",
        ),
    ],
)
def test_a_command_loses_its_secrets_and_folders(tmp_path, typed, stored):
    assert clean_command(typed.replace("HERE", str(tmp_path))) == stored
    assert clean_command(stored) == stored


@pytest.mark.parametrize(
    "command",
    [
        "oasis profile --model net.py:Net --weights ../w/RealESRGANx4plus.pth --weights-key params_ema",
        "python a.py {input} {output}/x.mp4 --max-tokens 77 --key-frames 4 --use-auth-token --prompt 'a red car'",
        "a.py --cls-token learned --param-key ema --pass 2 --author me -u 1000:1000 --no-token {input} hf_cache_dir",
        "oasis route heads.csv --rule budget:ratio=0.25",
    ],
)
def test_an_ordinary_command_stays(command):
    assert clean_command(command) == command


def test_only_the_secret_of_an_argument_changes():
    words = ['{"a": 1,  "token": "x y"}', "-c", "TOKEN=abc a && b --password 'x y' > $out"]
    hidden = ['{"a": 1,  "token": "${TOKEN}"}', "-c", "TOKEN=${TOKEN} a && b --password '${PASSWORD}' > $out"]
    assert hide_secrets(words) == hidden


def test_a_message_loses_its_secrets_and_folders(tmp_path):
    message = f"{tmp_path}/outs/1.png and '/home/al/x/2.png' (correct-horse), at 3/4 of https://host/a/b"
    assert clean_text(message) == "outs/1.png and '.../2.png' (${WANDB_API_KEY}), at 3/4 of https://host/a/b"
