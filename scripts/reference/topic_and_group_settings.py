"""Describes every setting of topics and groups, from the declarations in ``holdfast/settings``."""

from __future__ import annotations

from holdfast.common.feature_levels import LOWEST_SERVED
from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.settings.setting import Setting
from holdfast.settings.topics import TOPIC_SETTINGS
from scripts.reference import markdown

_SECTION = """## Topics and groups

Each setting has an option of the commands `create` and `update`, a key in a file for `holdfast apply`, and a
name in Python. Options and files take [durations](times.md) such as `7d`, and sizes such as `10GiB`.

### Topics

`create_topic` and `change_topic` take these settings under the names and in the forms of the file, such as
`retention="7d"` or `retention="none"`. A duration may also be a `timedelta`, but not a plain number.

{topics}
### Protected topics

The brokers refuse to delete a protected topic, and to turn on or lower its `retention`, `retention_size` or
`compact_after`. Its present limits still apply, and an [erase](../operate/erase.md) still works. A
repartitioning protects the new topic too.

To make such a change, first remove the setting in a separate change:
`holdfast topic update TOPIC --no-protected`, or `protected = false` in the set-up file. A request or a file
that omits the setting keeps it, even with `apply --strict`.

### Groups

These settings are the fields of `GroupDefinition`, where a plain number for a duration counts seconds.
`--backoff 1s..60s` is short for `--first-backoff 1s --max-backoff 60s`.

{groups}
When `holdfast group update` or a worker turns tenants or a filter on or off, a `max_unacked` at the old
default moves to the new default. Any other limit stays, or is lowered to the new maximum if it exceeds that.
The command or the worker's log reports the change.

### Zero

A duration or a size of zero means `none` for a setting that has `none`. So `--retention 0s` keeps records
forever, and the command warns of that. There are three exceptions: for `--compact-after`, `--tombstone-ttl`
and `--archive-after`, `0s` means at once, and is stored as 1 ms.

The same holds for a topic's settings in Python, where the client logs the warning.

### Names with a unit

The gRPC API and the commands' JSON give a topic's durations and sizes as plain numbers, under names that end
in their unit: {fields}.
`create_topic` and `change_topic` take these names too, and `TopicInfo` has them as fields. Under these names,
0 always stands for the default.
"""
_COLUMNS = ("meaning", "default", "values")


def section() -> str:
    return _SECTION.format(
        topics=markdown.table(("option and key", *_COLUMNS), map(_row, TOPIC_SETTINGS.values())),
        groups=markdown.table(
            ("option, key and Python name", *_COLUMNS),
            (_row(each, each.name) for each in GROUP_SETTINGS.values()),
        ),
        fields=", ".join(f"`{each.field}`" for each in TOPIC_SETTINGS.values() if each.field != each.key),
    )


def _row(setting: Setting, *other_names: str) -> tuple[str, ...]:
    default = setting.format(setting.default)
    initial = "" if setting.initial is None else f"`{setting.format(setting.initial)}`. "
    return (
        ", ".join(f"`{name}`" for name in (setting.option, setting.key, *other_names)),
        markdown.inline(setting.help)
        + (" It cannot be changed later." if setting.fixed else "")
        + (f" It needs feature level {setting.level}." if setting.level > LOWEST_SERVED else ""),
        initial + (f"`{default}`" if default else "") + (f": {setting.zero}" if setting.zero else ""),
        setting.allowed or ("a list of " if setting.unit.is_list else "") + f"`{setting.unit.metavar}`",
    )
