"""Run a small billing service, with typed events, a schema, reminders and a nightly job.

Run these commands in the folder `examples`:

    python -m billing                                      # Create topics, and publish sample events.
    holdfast schema check invoices billing.events:Event    # Can this code read the stored events?
    holdfast run billing.app:create_bus                    # Start the worker; --reload follows edits.

Eve pays in an unknown currency, so her key gets stuck. Release it in a second terminal:

    holdfast group retries accounts
    holdfast group dead-letter accounts 'invoices[0]@3'
    holdfast doctor                                 # It reports the dead letter.
    holdfast schedule run close-books               # The worker prints the balances.
    holdfast delayed list reminders --key eve

`pytest billing` runs the tests, which need no broker.
"""
