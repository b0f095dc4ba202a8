"""Lists the tests of the last release that may fail against this checkout. Empty it after a release."""

from __future__ import annotations

from typing import Literal, NamedTuple


class Accepted(NamedTuple):
    """Says why a test fails.

    Attributes:
        kind: "addition" is for a test that lists all public names, and so fails on each new one.
            "surroundings" is for a test that today's Python, libraries or Node.js break on that release too.
            "known fault" is for a test that meets a fault which the last release has too.
        reason: what has changed. For a correction, these are words of exactly one step under "Before you
            upgrade" in the changelog. For a known fault, they are those of the manual.
        message: a part of the failure's message, so that the entry hides no other failure.
        last_calls: the tests' functions with which the traceback must end, if the message alone is too wide.
        is_racy: timing decides whether the test meets the change or the fault, so it may also pass.
    """

    kind: Literal["wording", "correction", "addition", "surroundings", "known fault"]
    reason: str
    message: str
    last_calls: tuple[str, ...] = ()
    is_racy: bool = False

    @property
    def hangs(self) -> bool:
        """Tell whether the test waits for ever, so that it needs a short timeout."""
        return self.message == "Timeout"


ACCEPTED: dict[str, Accepted] = {
    f"tests/tasks/e2e/test_django_projects.py::test_the_project_passes_its_own_tests{variant}": Accepted(
        "correction", "Its transaction now rolls back, as with `RejectRecord`", "ledger/cases.py"
    )
    for variant in ("[postgresql]", "[sqlite]", "_with_django_6[postgresql]", "_with_django_6[sqlite]")
}
ACCEPTED["tests/groups/test_former_position.py::test_with_old_brokers_the_former_offsets_are_printed"] = (
    Accepted("correction", "Brokers and clients of 2.0 refuse such a broker", "needs release 0.9")
)
# The test kills its worker as soon as the queue is empty, which can be before the relay's first read.
ACCEPTED["tests/tasks/e2e/test_django_projects.py::test_a_worker_of_one_queue_runs_no_relay[sqlite]"] = (
    Accepted("correction", "Workers with `--queue` now run the relay too", "unsent", is_racy=True)
)
ACCEPTED |= {
    test: Accepted("correction", "leave out a copy whose original is stored", message)
    for test, message in {
        "tests/arrow/e2e/test_arrow.py::test_three_engines_read_up_to_one_cut_without_copies": ").redriven",
        "tests/cli/e2e/test_reported_changes.py::test_a_rebuild_and_a_replay_count_a_redriven_record_once": (
            "[False, False] == [False, True, False]"
        ),
        "tests/cli/e2e/test_reported_changes.py::test_an_export_names_redriven_copies_and_delayed_records": (
            "(False, False) == (True, False)"
        ),
    }.items()
}
_START_TIME = "test_a_start_time_is_reported_exactly_if_retention_removed_a_record_from_it_on"
ACCEPTED |= {
    f"tests/replay/test_windows.py::{_START_TIME}[{variant}]": Accepted(
        "correction", "such a time is an append time by default", message
    )
    for variant, message in (
        ("True-seek", "retention has already removed"),
        ("True-new route", "retention has already removed"),
        ("True-moved route", "retention has already removed"),
        ("True-new group", "Timeout"),
        ("False-new group", "Timeout"),
    )
}
ACCEPTED["tests/replay/test_windows.py::test_a_window_tests_each_time_and_a_position_only_the_first"] = (
    Accepted("correction", "such a time is an append time by default", "imported history")
)
ACCEPTED |= {
    f"tests/routes/test_repartition_outcomes.py::{test}": Accepted(
        "correction", "as at any matching record that it cannot copy", "has not copied 2 records"
    )
    for test in (
        "test_publishers_may_move_after_the_repair_of_failed_records",
        "test_publishers_may_move_after_the_withdrawal_of_failed_records",
        "test_failed_records_hold_publishers_back_if_no_repair_can_count_them",
    )
}
ACCEPTED |= {
    test: Accepted("addition", "the client has the new call `skip_in_route`", "skip_in_route")
    for test in (
        "tests/client/test_public_names.py::test_the_client_has_exactly_the_public_methods",
        "tests/testbus/test_every_call.py::test_every_public_call_of_the_client_works",
    )
}
ACCEPTED |= {
    test: Accepted("correction", 'create the topic with `idempotency_ttl="none"`', "DID NOT RAISE")
    for test in (
        "tests/docs/test_grpc.py::test_the_common_mistakes_are_refused_and_their_cures_work",
        "tests/docs/test_publishing_guide.py::test_a_repeated_idempotency_key_stores_nothing",
        "tests/publishing/e2e/test_idempotency_keys.py::test_a_window_can_be_opened_and_closed",
        "tests/testbus/test_stand_in.py::test_the_test_bus_refuses_the_same_publishes_as_production",
    )
}
ACCEPTED |= {
    f"tests/client/test_first_mistakes.py::test_an_event_time_in_another_unit_is_warned_of_once[{variant}]": (
        Accepted("correction", "a `timestamp` that looks like seconds", "looks like")
    )
    for variant in (
        "publish-seconds-1790000000",
        "keyed-milliseconds-1790000000000",
        "many-nanoseconds-1790000000000000000",
        "transaction-seconds-900000000",
    )
}
ACCEPTED["tests/arrow/e2e/test_arrow.py::test_serializers_for_json_do_not_change_a_column"] = Accepted(
    "correction", "refuse such an object", "stored as stars"
)
_CHANGES = "tests/cli/e2e/test_reported_changes.py"
ACCEPTED |= {
    test: Accepted("correction", 'create the topic with `idempotency_ttl="none"`', message)
    for test, message in (
        ("tests/docs/test_snippets.py::test_snippets_run[docs/build/files.md]", "remembered for 1d"),
        (f"{_CHANGES}::test_the_error_about_idempotency_keys_recommends_change_topic", "DID NOT RAISE"),
        (
            f"{_CHANGES}::test_update_topic_warns_only_of_settings_that_it_clears_implicitly",
            "ttl_ms=86400000",
        ),
    )
}
ACCEPTED["tests/docs/test_snippets.py::test_snippets_run[docs/build/repartitioning.md]"] = Accepted(
    "correction", "the command now refuses to take such a group's records", "add --yes"
)
_BREAKER = (
    "tests/groups/test_pause_commands.py::test_a_retry_names_an_open_breaker_and_a_resume_ends_its_rest"
)
ACCEPTED |= {
    test: Accepted("wording", "No message names a release before 1.4 any more.", message)
    for test, message in (
        (f"{_CHANGES}::test_a_seek_moves_every_named_topic_or_the_whole_group", "moves in every --topic"),
        (f"{_BREAKER}[False]", "release 1.1 or earlier"),
        (f"{_BREAKER}[True]", "release 1.1 or earlier"),
    )
}
ACCEPTED["tests/filters/test_replay_filter.py::test_matches_keep_their_offsets_and_errors_are_logged"] = (
    Accepted("correction", "raises it after its last match", "may lack matches")
)
ACCEPTED |= {
    f"tests/handlers/test_documented_handlers.py::{test}": Accepted(
        "correction", "Two functions of one name are now refused", "two functions of the name"
    )
    for test in (
        "test_a_named_replay_sends_each_handler_only_its_own_topics[partition]",
        "test_a_named_replay_sends_each_handler_only_its_own_topics[none]",
    )
}
ACCEPTED |= {
    f"tests/groups/test_former_position.py::test_{name}": Accepted("correction", reason, message)
    for name, reason, message in (
        ("a_seek_is_undone_and_the_preview_counts_what_comes_again", "has a part `:undo=ID`", "undo="),
        ("the_position_is_printed_even_if_the_seek_gets_no_answer", "has a part `:undo=ID`", "to move back"),
        (
            "the_preview_takes_a_position_whose_topics_are_deleted_as_the_seek_does",
            'says "up to" only if it has not read all records',
            "repeats 8 settled records",
        ),
    )
}
ACCEPTED |= {
    test: Accepted("addition", "there are new errors of requests, and new results of repairs", message)
    for test, message in (
        (
            "tests/docs/test_reasons.py::test_every_reason_is_listed_with_its_code_and_whether_to_retry",
            "REPLY_GONE",
        ),
        (
            "tests/client/test_public_names.py::test_the_package_exports_exactly_the_public_names",
            "2 more items",
        ),
    )
}
ACCEPTED |= {
    f"tests/client/e2e/{test}": Accepted(
        "surroundings", "Node.js 26 refuses an IP address as a server's name", "ERR_INVALID_ARG_VALUE"
    )
    for test in (
        "test_other_languages.py::test_the_node_client_authenticates_with_a_token",
        "test_other_languages.py::test_plain_calls_carry_a_token[node]",
        "test_services.py::test_the_service_passes_the_drill[typescript-secure-balancer]",
    )
}
ACCEPTED["tests/schemas/test_lowest_pydantic.py::test_the_laws_hold_under_the_lowest_pydantic"] = Accepted(
    "surroundings", "pydantic 2.7.4 has no build for this Python", "pydantic==2.7.4"
)
ACCEPTED["tests/tasks/test_task_framework.py::test_the_backend_names_the_version_that_it_needs"] = Accepted(
    "surroundings", "Django 6 needs no django-tasks", "needs django-tasks 0.12"
)
ACCEPTED[
    "tests/docs/test_documents_example.py::test_the_example_and_the_recipe_for_flask_pass_strict_mypy"
] = Accepted("surroundings", "mypy 2.5 infers a narrower type for a union of dicts", 'to "sessionmaker"')
