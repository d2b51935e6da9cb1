import agree_with_people
import yaml

from oasis.score import registry


def test_the_script_updates_the_file_that_the_package_reads() -> None:
    assert yaml.safe_load(agree_with_people.OUT.read_text(encoding="utf-8")) == registry.HUMAN_STUDY
