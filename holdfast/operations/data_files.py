"""Judges how the brokers read their data files, and how well they fill them."""

from holdfast import Activity, ClusterHealth
from holdfast.operations.findings import Finding
from holdfast.text.shell import command
from holdfast.text.sizes import human_bytes

#: Packing saves up to about a third even of fresh records, whose index fills its pages only by half.
_MUCH_OF_DATA = 0.4
_NOTED_BYTES = 4 << 20
#: Below both of these limits, the space is not worth a warning that fails a script.
_URGENT_BYTES, _URGENT_OF_QUOTA = 1 << 30, 0.05


def of_hints(health: ClusterHealth) -> tuple[list[Finding], list[Finding]]:
    """Name each reason why brokers read cold data without hints.

    Returns:
        The findings that a person can cure, and those that only another machine cures, which are notes.
    """
    brokers: dict[tuple[str, bool], list[str]] = {}
    for broker in health.brokers:
        if (info := broker.info) is not None and info.hints_off:
            brokers.setdefault((info.hints_off, info.hints_unsupported), []).append(broker.node_id)
    curable: list[Finding] = []
    lasting: list[Finding] = []
    for (advice, is_unsupported), names in brokers.items():
        title = f"Reads of old data may delay other calls on {', '.join(names)}"
        (lasting if is_unsupported else curable).append(Finding("hints_off", "warn", title, advice))
    return curable, lasting


def of_slack(health: ClusterHealth, activity: Activity) -> tuple[list[Finding], list[Finding]]:
    """Advise a vacuum for each broker whose data it would shrink much.

    Returns:
        The findings that need a person, and those about so little space that they are only notes.
    """
    infos = {it.node_id: it.info for it in health.brokers if it.info}
    urgent: list[Finding] = []
    minor: list[Finding] = []
    for node, name, _, slack in sorted(activity.readings):
        info = infos.get(node)
        if name != "slack" or info is None or slack < max(_NOTED_BYTES, _MUCH_OF_DATA * info.data_bytes):
            continue
        title = (
            f"A vacuum would free about {human_bytes(int(slack))} "
            f"of the {human_bytes(info.data_bytes)} that broker {node} uses"
        )
        advice = (
            "Removed records and acknowledgements have left gaps between small records. Stop the broker, "
            "vacuum its data directory, and start it again. Vacuum only one broker at a time."
        )
        finding = Finding("sparse_pages", "warn", title, advice, command=command("vacuum", data_dir="DIR"))
        (urgent if slack >= min(_URGENT_BYTES, _URGENT_OF_QUOTA * info.quota_bytes) else minor).append(
            finding
        )
    return urgent, minor
