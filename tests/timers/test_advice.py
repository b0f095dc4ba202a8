"""The printed commands for schedules leave each tick in the topic once."""

from collections import Counter

import pytest

from tests.support.advice import printed_commands


@pytest.mark.parametrize(("printer", "value"), [("apply", 1), ("changes", 2)])
def test_the_advised_deletion_ends_only_the_spare_schedule(advice, tmp_path, printer, value):
    advice.topics("jobs")
    advice.run(f"""schedule set spare jobs '{{"n":{value}}}' --every 1h""")
    entry = """[schedules.kept]\ntopic = "jobs"\nvalue = '{"n":1}'\nevery = "1h"\n"""
    (tmp_path / "bus.toml").write_text(entry)
    printed = advice.run("apply bus.toml --yes")
    if printer == "changes":
        printed = advice.run("changes schedule:spare")
    advice.follow(printed_commands(printed, "schedule delete"))
    advice.wait(3 * 3600)
    assert advice.stored("jobs") == Counter({1: 3})


def test_the_undo_of_a_pause_publishes_only_the_later_ticks(advice):
    advice.topics("jobs")
    advice.run("""schedule set hourly jobs '{"n":1}' --every 1h""")
    advice.run("schedule pause hourly")
    advice.wait(2 * 3600)
    advice.follow(printed_commands(advice.run("changes schedule:hourly -n 1"), "schedule"))
    advice.wait(3 * 3600)
    assert advice.stored("jobs") == Counter({1: 3})
