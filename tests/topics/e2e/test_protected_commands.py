"""The commands refuse a protected topic before they announce a loss, and their advice works."""

import re
import shlex


def test_a_refusal_names_the_command_that_removes_the_protection(holdfast):
    assert "protected" in holdfast("topic", "create", "books", "--protected").stdout
    holdfast("publish", "books", "a")
    assert "protected" in holdfast("topic", "update", "books", "--max-record", "1MiB").stdout
    for words in (["update", "books", "--no-protected", "--retention", "1ms"], ["delete", "books"]):
        said = holdfast("topic", *words, "--yes", status=1).stderr
        assert "this deletes" not in said
    holdfast(*shlex.split(re.search("`holdfast (.*)`", said)[1]))
    holdfast("topic", "delete", "books", "--yes")


def test_a_repartitioning_prints_all_commands_that_delete_the_old_topic(holdfast):
    holdfast("topic", "create", "old", "--protected")
    holdfast("repartition", "start", "old", "new", "--partitions", "2")
    said = holdfast("repartition", "status", "old", "--quiet-for", "100ms").stdout
    for line in re.findall("^  holdfast (.*)", said, re.MULTILINE):
        holdfast(*shlex.split(line), "--yes")
    holdfast("topic", "describe", "old", status=1)
