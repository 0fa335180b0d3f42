"""`temporal_worker.py ADDRESS MACHINE` serves the task queue with the machine's name."""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

SLOTS = 100
ONE_TRY = {
    "retry_policy": RetryPolicy(maximum_attempts=1),
    "schedule_to_close_timeout": timedelta(minutes=1),
}


@activity.defn
def exit_status(program):
    return subprocess.run([program], capture_output=True, timeout=60).returncode


@workflow.defn
class Everywhere:
    @workflow.run
    async def run(self, program, machines):
        started = {
            name: workflow.start_activity(exit_status, program, task_queue=name, **ONE_TRY)
            for name in machines
        }
        return {name: await status for name, status in started.items()}


async def serve(address, machine):
    worker = Worker(
        await Client.connect(address),
        task_queue=machine,
        workflows=[Everywhere],
        activities=[exit_status],
        activity_executor=ThreadPoolExecutor(SLOTS),
        max_concurrent_activities=SLOTS,
        # The sandbox would import this file again for each job, which is no cost of Temporal's.
        workflow_runner=UnsandboxedWorkflowRunner(),
    )
    await worker.run()


asyncio.run(serve(*sys.argv[1:]))
