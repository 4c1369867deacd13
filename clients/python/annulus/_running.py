"""Carries out plans: in the calling thread, or in an event loop."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import threading
import time
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Any

from ._async_pool import Gate as AsyncGate
from ._async_pool import Pool as AsyncPool
from ._cluster import MAX_TOGETHER, Pause, Plan, T, Together, Turn, UpdateTurn
from ._http import TransportError
from ._pool import Pool, Ticket


def carry_out(plan: Plan[T], pool: Pool) -> T:
    ticket, update = Ticket(), Ticket()
    try:
        result: object = None
        while True:
            try:
                step = plan.send(result)
            except StopIteration as stop:
                value: T = stop.value
                return value
            if isinstance(step, Turn):
                result = pool.gate.enter(ticket, step.end)
            elif isinstance(step, UpdateTurn):
                result = pool.updates.enter(update, step)
            elif isinstance(step, Pause):
                time.sleep(step.seconds)
                result = None
            elif isinstance(step, Together):
                result = carry_out_together(step.plans, pool)
            else:
                try:
                    result = pool.request(step)
                except TransportError as error:
                    result = error
                pool.gate.leave(ticket)
    finally:
        pool.gate.leave(ticket)
        pool.updates.leave(update)


def carry_out_together(plans: Sequence[Plan[Any]], pool: Pool) -> list[Any]:
    """This thread does its share, so it also works when no other thread can be started."""
    results: list[Any] = [None] * len(plans)
    remaining = deque(enumerate(plans))
    raised: list[BaseException] = []

    def work() -> None:
        while remaining:
            try:
                number, plan = remaining.popleft()
            except IndexError:
                return  # Another thread was faster.
            results[number] = carry_out(plan, pool)

    def work_for_caller() -> None:
        try:
            work()
        except BaseException as exception:
            raised.append(exception)
            remaining.clear()

    # The caller's context has its trace, and says whether requests are explained.
    contexts = [contextvars.copy_context() for _ in range(min(MAX_TOGETHER, len(plans)) - 1)]
    threads = [threading.Thread(target=context.run, args=(work_for_caller,), daemon=True) for context in contexts]
    try:
        with contextlib.suppress(RuntimeError):  # At the end of the program, no thread can be started.
            for thread in threads:
                thread.start()
        work()
        for thread in threads:
            if thread.ident:
                thread.join()
    finally:
        remaining.clear()  # After an exception, such as Ctrl-C, the rest is not sent.
    if raised:
        raise raised[0]
    return results


async def carry_out_async(plan: Plan[T], pool: AsyncPool) -> T:
    has_turn = False
    update: AsyncGate | None = None
    try:
        result: object = None
        while True:
            try:
                step = plan.send(result)
            except StopIteration as stop:
                value: T = stop.value
                return value
            if isinstance(step, Turn):
                result = has_turn = await pool.gate.enter(step.end)
            elif isinstance(step, UpdateTurn):
                if not update:
                    gate = pool.updates.setdefault(step.key, AsyncGate(1))
                    update = gate if await gate.enter(step.start_by) else None
                result = update is not None
            elif isinstance(step, Pause):
                await asyncio.sleep(step.seconds)
                result = None
            elif isinstance(step, Together):
                result = await carry_out_together_async(step.plans, pool)
            else:
                try:
                    result = await pool.request(step)
                except TransportError as error:
                    result = error
                if has_turn:
                    has_turn = False
                    pool.gate.leave()
    finally:
        if has_turn:
            pool.gate.leave()
        if update:
            update.leave()


async def carry_out_together_async(plans: Iterable[Plan[Any]], pool: AsyncPool) -> list[Any]:
    room = asyncio.Semaphore(MAX_TOGETHER)

    async def one(plan: Plan[Any]) -> Any:
        async with room:
            return await carry_out_async(plan, pool)

    tasks = [asyncio.create_task(one(plan)) for plan in plans]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()  # After an exception, the rest is not sent.
