"""The Python package across threads, forks, event loops and the exit. emitter.mjs supplies the node."""

import asyncio
import contextlib
import functools
import gc
import multiprocessing
import os
import pickle
import signal
import socket
import subprocess
import sys
import textwrap
import threading
import time
import unittest
import uuid
import warnings
import weakref
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from unittest import mock

import httpcore
from tidings import Api, ApiError, AsyncApi, Emitter
from tidings.node import Node


def usage():
    return threading.active_count(), len(os.listdir("/proc/self/fd"))


class Lifecycle(unittest.TestCase):
    def setUp(self):
        self.user = uuid.uuid4()
        self.room = f"trades:{self.user}"
        gc.collect()
        self.until(lambda: threading.active_count() == 1)
        self.idle = usage()

    def until(self, condition):
        deadline = time.monotonic() + 20
        while not condition():
            self.assertLess(time.monotonic(), deadline, usage())
            time.sleep(0.01)

    def note(self, data):
        return {"room": self.room, "event": "note", "data": data}

    def stored(self):
        with Api() as api:
            return [event["args"][0] for event in api.history(self.room)["events"]]

    def run_program(self, code):
        code = f"import atexit, os, sys, threading\nroom = {self.room!r}\n{textwrap.dedent(code)}"
        result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=40)
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertNotIn("Traceback", result.stderr)
        return result.stdout + result.stderr

    def test_idle_emitter_releases_its_thread_and_connection(self):
        emitter = Emitter()
        for data in range(2):
            emitter.to(self.room).emit("note", data)
            self.until(lambda: usage() == self.idle)
        self.assertEqual(self.stored(), [0, 1])

    @mock.patch("tidings.queue.IDLE_TIMEOUT_SECONDS", 3600)
    def test_discarded_emitter_sends_its_events_and_does_not_linger(self):
        for data in range(20):
            Emitter().to(self.room).emit("note", data)
        self.until(lambda: usage() == self.idle)
        self.assertCountEqual(self.stored(), range(20))

    def test_emitter_whose_listener_refers_to_it_is_collected(self):
        owner = []
        owner.append(Emitter(on_dropped=owner.append))
        owner[0].emit("note")
        reference = weakref.ref(owner[0])
        del owner
        self.until(lambda: gc.collect() >= 0 and reference() is None)

    def test_no_exception_ends_sending(self):
        errors = []
        emitter = Emitter(on_dropped=sys.exit, on_trouble=errors.append)
        with self.assertLogs("tidings"):
            with mock.patch.object(Node, "post", side_effect=LookupError("unknown encoding")):
                emitter.to("").emit("rejected")
                self.until(lambda: errors)
            emitter.to(self.room).emit("note", 1)
            self.assertFalse(emitter.flush())
        self.assertEqual((errors, self.stored()), (["unknown encoding"], [1]))

    @contextlib.contextmanager
    def held_requests(self):
        released, post = threading.Event(), Node.post
        with mock.patch.object(Node, "post", lambda *args: released.wait() and post(*args)):
            try:
                yield
            finally:
                released.set()

    def test_concurrent_flushes_all_report_a_drop(self):
        async def flush_concurrently(emitter):
            flushes = []
            with self.held_requests():
                for room in ["", self.room]:
                    emitter.to(room).emit("note", 1)
                    flushes += [asyncio.create_task(emitter.flushed()) for _ in range(2)]
                    await asyncio.sleep(0)
            return await asyncio.gather(*flushes)

        self.assertEqual(asyncio.run(flush_concurrently(Emitter(on_dropped=id))), [False] * 4)

    def test_flush_that_times_out_or_is_cancelled_hides_no_drop(self):
        async def give_up(emitter):
            with self.held_requests():
                emitter.to(self.room).emit("note", 1)
                emitter.to(self.room).emit("unencodable", object())
                self.assertFalse(emitter.flush(0))
                with self.assertRaises(asyncio.TimeoutError):
                    await asyncio.wait_for(emitter.flushed(), 0.01)

        emitter = Emitter(on_dropped=id)
        # This also waits for the thread of the cancelled call.
        asyncio.run(give_up(emitter))
        for data, is_flushed in [(2, False), (3, True)]:
            emitter.to(self.room).emit("note", data)
            self.assertEqual(asyncio.run(emitter.flushed()), is_flushed)
        self.assertEqual(self.stored(), [1, 2, 3])

    def test_flush_fails_for_events_that_the_exit_abandons(self):
        output = self.run_program("""
            atexit.register(lambda: print("flushed:", emitter.flush()))
            import tidings.shutdown
            tidings.shutdown.EXIT_TIMEOUT_SECONDS = 0.1
            emitter = tidings.Emitter(os.environ["CLOSED_URL"])
            emitter.to(room).emit("note")
        """)
        self.assertIn("flushed: False", output)

    def test_trade_failed_sends_an_exception_as_name_and_message(self):
        for emitter in [Emitter(), Emitter(encoder=lambda _: "chosen")]:
            emitter.emit_trade_failed(self.user, ValueError("no funds"))
            emitter.flush()
        self.assertEqual(self.stored(), [{"name": "ValueError", "message": "no funds"}, "chosen"])

    def test_exit_reports_abandoned_events(self):
        output = self.run_program("""
            import tidings.shutdown
            tidings.shutdown.EXIT_TIMEOUT_SECONDS = 0.1
            for name in "ab":
                tidings.Emitter(os.environ["CLOSED_URL"]).to(room).emit(name)
        """)
        for name in "ab":
            self.assertRegex(output, f"{name} was dropped: the process exited.*{self.room}")

    def test_exit_handlers_can_emit(self):
        # Python 3.12 refuses new threads at exit: `thread_PyThread_start_new_thread` in Modules/_threadmodule.c.
        for setup in ["", "threading.Thread.start = mock.Mock(side_effect=RuntimeError)"]:
            self.run_program(f"""
                from unittest import mock
                atexit.register(lambda: target.emit("note", 2))
                import tidings
                target = tidings.Emitter().to(room)
                atexit.register(target.emit, "note", 1)
                {setup}
            """)
        self.assertEqual(self.stored(), [1, 2, 1, 2])

    def test_thread_that_outlives_the_main_thread_keeps_sending(self):
        # Python 3.12.1 refuses new threads from then on, and a worker has already run its exit handlers.
        for start in ["main(); threading.Thread.start = mock.Mock(side_effect=RuntimeError)", "worker.start()"]:
            output = self.run_program(f"""
                import multiprocessing, tidings.shutdown
                from unittest import mock
                emitter = tidings.Emitter()
                def work():
                    threading.main_thread().join()
                    tidings.shutdown.shutdown.get()._deadline = 0  # As if the main thread had ended long ago.
                    for data in [1, 2]:
                        emitter.to(room).emit("note", data)
                    emitter.flush()
                def main():
                    tidings.shutdown.shutdown.get()
                    threading.Thread(target=work).start()
                worker = multiprocessing.get_context("fork").Process(target=main)
                {start}
            """)
            self.assertNotIn("dropped", output)
        self.assertEqual(self.stored(), [1, 2, 1, 2])

    def test_destructor_can_emit_while_the_interpreter_ends(self):
        self.run_program("""
            import tidings
            class Job:
                target = tidings.Emitter().to(room)
                def __del__(self):
                    self.target.emit("note", 1)
            job = Job()
        """)
        self.assertEqual(self.stored(), [1])

    def test_package_works_without_fork_and_httpx(self):
        output = self.run_program("""
            import asyncio, logging, random
            del os.fork, os.register_at_fork
            sys.modules["httpx"] = None
            from tidings import *
            # A fork during an import in the sender thread would leave the child with half a module.
            modules = set(sys.modules)
            emitter = Emitter()
            emitter.to(room).emit("note", 1)
            emitter.flush()
            assert set(sys.modules) == modules, set(sys.modules) - modules
            try:
                Api()
            except ImportError as error:
                print(error)
        """)
        self.assertIn("tidings[api]", output)
        self.assertEqual(self.stored(), [1])

    def test_forked_processes_get_their_own_responses(self):
        self.run_program("""
            import asyncio, tidings
            api, async_api = tidings.Api(), tidings.AsyncApi()
            def emit(name):
                for number in range(10):
                    note = {"room": room, "event": "note", "data": 0, "id": f"{room} {name} {number}"}
                    assert api.emit(note)["id"] == note["id"]
                asyncio.run(async_api.emit({**note, "id": None}))
            emit("before")
            for name in "abc":
                if os.fork() == 0:
                    sys.exit(emit(name))
            emit("after")
            assert [os.wait()[1] for _ in "abc"] == [0, 0, 0]
        """)
        self.assertEqual(len(self.stored()), 55)

    @mock.patch("tidings.queue.ANSWER", 1)
    def test_abandoned_request_is_closed_although_a_fork_has_its_socket(self):
        def emit_and_flush(url):
            emitter = Emitter(url, patience=0.5, on_dropped=id, on_trouble=id)
            emitter.emit("note")
            emitter.flush()

        for send in [
            lambda url: Api(url, timeout=1).emit(self.note(1)),
            lambda url: asyncio.run(AsyncApi(url, timeout=1).emit(self.note(1))),
            lambda url: asyncio.run(asyncio.wait_for(AsyncApi(url).emit(self.note(1)), 1)),
            emit_and_flush,
        ]:
            with self.subTest(), socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor(1) as threads:
                threads.submit(send, f"127.0.0.1:{server.getsockname()[1]}")
                with server.accept()[0] as connection:
                    child = multiprocessing.get_context("fork").Process(target=signal.pause)
                    child.start()
                    try:
                        connection.settimeout(10)
                        request = b"".join(iter(functools.partial(connection.recv, 4096), b""))
                    finally:
                        child.kill()
                        child.join()
                        child.close()
                self.assertIn(b"Tidings-Cancel-On-Close: true", request)

    def test_apis_close_their_connections(self):
        shared = AsyncApi()
        for data in range(2):
            asyncio.run(shared.emit(self.note(data)))
        Api().emit(self.note(2))
        self.assertEqual(usage(), self.idle)

        async def use():
            before = usage()
            for data in [3, 4]:
                async with shared:
                    await shared.emit(self.note(data))
                self.assertEqual(usage(), before)

        asyncio.run(use())
        self.assertEqual(self.stored(), list(range(5)))

    def test_async_api_works_on_a_loop_after_shutdown_asyncgens(self):
        api = AsyncApi()
        with contextlib.closing(asyncio.new_event_loop()) as loop, warnings.catch_warnings():
            # asyncio warns of each generator that starts after that call, also of those in httpx.
            warnings.filterwarnings("ignore", "asynchronous generator")
            for data in range(3):
                loop.run_until_complete(api.emit(self.note(data)))
                loop.run_until_complete(loop.shutdown_asyncgens())
        self.assertEqual((usage(), self.stored()), (self.idle, [0, 1, 2]))

    def test_concurrent_calls_never_get_the_same_connection(self):
        barrier, connections = threading.Barrier(2, timeout=20), []
        handle_request = httpcore.HTTPConnection.handle_request

        def handle_together(connection, request):
            connections.append(connection)
            if len(connections) <= 2:
                barrier.wait()
            return handle_request(connection, request)

        with Api() as api, ThreadPoolExecutor(2) as threads:
            api.emit(self.note(0))
            with mock.patch.object(httpcore.HTTPConnection, "handle_request", handle_together):
                list(threads.map(api.emit, [self.note(1), self.note(2)]))
        self.assertIsNot(connections[0], connections[1])

    def test_cancelled_calls_leave_no_connections(self):
        async def use():
            api = AsyncApi()
            await api.presence("a")
            before = usage()
            for steps in list(range(30)) * 3:
                call = asyncio.create_task(api.presence("a"))
                for _ in range(steps):
                    await asyncio.sleep(0)
                call.cancel()
                await asyncio.wait([call])
            self.assertEqual((await api.presence("b"))["room"], "b")
            gc.collect()
            self.assertEqual(usage(), before)

        asyncio.run(use())

    @mock.patch.dict(os.environ, HTTP_PROXY=os.environ["CLOSED_URL"])
    def test_api_encodes_values_and_logs_no_paths(self):
        with Api() as api, self.assertNoLogs(level="INFO"):
            api.emit(self.note(Decimal("1.10")))
            self.assertEqual(api.presence(self.user)["room"], str(self.user))
            with self.assertRaisesRegex(ApiError, "invalid_params: cannot encode"):
                api.emit(self.note(object()))
        self.assertEqual(self.stored(), ["1.10"])

    def test_error_survives_pickling(self):
        with Api() as api, self.assertRaises(ApiError) as caught:
            api.emit({"event": "note"})
        self.assertEqual(vars(pickle.loads(pickle.dumps(caught.exception))), vars(caught.exception))


unittest.main()
