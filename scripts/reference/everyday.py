"""Names what most programs need, so that the Python reference can show it first."""

#: The members of ``Client``, in the order in which a program meets them.
CALLS = (
    "create_topic publish send flush publish_many publish_later transaction "
    "subscriber include run stop replay"
)

#: Maps a function to the arguments that it describes first.
ARGUMENTS = {
    "subscriber": (
        "topics group ordering concurrency retry dead_letter timeout semantics batch max_wait start where"
    ),
}
