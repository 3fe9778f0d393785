"""Client.lease as a decorator."""

import asyncio
import contextlib
import functools

import miwnode.aio

from .cluster import TestCase


async def coroutine(*_):
    pass


def generator(*_):
    yield


async def async_generator(*_):
    yield


DEFERRING = coroutine, generator, async_generator


def disguises(function):
    """Return callables that run function, by the name of their kind."""
    instance = type("Job", (), {"__call__": function})()
    return {
        "function": function,
        "method": instance.__call__,
        "object": instance,
        "partial": functools.partial(function, 1),
        "partial object": functools.partial(instance, 1),
    }


class DecoratorTest(TestCase):
    @classmethod
    def setUpClass(cls):
        [cls.node] = cls.start_nodes(1)

    def setUp(self):
        self.key = self._testMethodName
        self.client = miwnode.Client(self.node.socket)
        self.addCleanup(self.client.close)

    def test_each_call_holds_the_lease(self):
        @self.client.lease(self.key)
        def token(field):
            return self.node.lease(self.key)[field]

        self.assertLess(token("token"), token(field="token"))
        self.assertRaises(KeyError, token, "missing")
        self.assertEqual(self.node.lease(self.key), {})
        self.assertEqual(token.__name__, "token")

    def test_wrapper_may_run_a_coroutine_to_its_end(self):
        async def state():
            return self.node.lease(self.key)["state"]

        @self.client.lease(self.key)
        @functools.wraps(state)
        def command():
            return asyncio.run(state())

        self.assertEqual(command(), "held")

    def test_function_that_runs_after_its_call_is_refused(self):
        for function in DEFERRING:
            for kind, work in disguises(function).items():
                with self.subTest(function.__name__, kind=kind):
                    with self.assertRaisesRegex(miwnode.ConfigError, "inside"):
                        self.client.lease(self.key)(work)
                    with self.assertRaisesRegex(miwnode.ConfigError, "work"):
                        self.client.join("g", work)

    def test_result_that_runs_after_the_call_is_refused(self):
        loop = asyncio.new_event_loop()
        self.addCleanup(loop.close)
        for name, function in {
            "coroutine": lambda: coroutine(),
            "generator": lambda: generator(),
            "async generator": lambda: async_generator(),
            "future": loop.create_future,
            "block": contextlib.contextmanager(generator),
            "async block": contextlib.asynccontextmanager(async_generator),
        }.items():
            with self.subTest(name):
                decorated = self.client.lease(self.key)(function)
                self.assertRaisesRegex(TypeError, "inside", decorated)
                self.assertEqual(self.node.lease(self.key), {})

    def test_asyncio_client_decorates_nothing(self):
        block = miwnode.aio.Client(self.node.socket).lease(self.key)
        for function in (print, *DEFERRING):
            self.assertRaisesRegex(TypeError, "not callable", block, function)
