"""A blocking call lets the handlers of signals run, and ends quietly at Ctrl-C."""

import asyncio
import gc
import signal
import threading

import pytest

from holdfast.client.blocking.loop_thread import LoopThread


@pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="needs POSIX signals")
def test_a_signal_that_does_not_wake_the_main_thread_is_handled_during_a_call():
    thread, handled = LoopThread(), asyncio.Event()

    async def work():
        await asyncio.sleep(0.02)  # The main thread begins to wait.
        signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
        await asyncio.wait_for(handled.wait(), 5)

    before = signal.signal(signal.SIGUSR1, lambda *_: thread.call(handled.set))
    try:
        thread.run(work())
    finally:
        signal.signal(signal.SIGUSR1, before)
        thread.stop()


def test_work_that_is_interrupted_before_it_begins_causes_no_warning(recwarn):
    gc.collect()
    recwarn.clear()
    thread, interrupted = LoopThread(), threading.Event()

    def interrupt(_):
        raise KeyboardInterrupt

    thread.call(interrupted.wait)
    try:
        with pytest.raises(KeyboardInterrupt):
            thread.run(asyncio.sleep(60), interrupt)
    finally:
        interrupted.set()
        thread.stop()
    gc.collect()
    assert [str(each.message) for each in recwarn] == []
