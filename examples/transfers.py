"""Moves money between accounts in a strong bucket. The sum never changes, whichever node fails.

Start a cluster and this program, which runs for so many seconds:

    scripts/cluster up
    pip install ./clients/python
    python examples/transfers.py 60

Meanwhile, kill one node after the other:

    scripts/cluster kill 2
    scripts/cluster up
"""

import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from annulus import AnnulusError, Client, ConditionFailedError, Get, Put

# Keys with the same part in braces can change together.
ACCOUNTS = [f"{{branch-1}}/account-{number}" for number in range(10)]
OPENING_BALANCE = 100
TELLERS = 4

client = Client(os.environ.get("ANNULUS_URL", "http://127.0.0.1:8101"))
bank = client.bucket("bank")


def transfer(payer: str, payee: str, amount: int) -> bool:
    """Returns false if the payer has too little money."""
    while True:
        source, target = bank.atomic([Get(payer), Get(payee)])
        if source.value < amount:
            return False
        debit = Put(payer, source.value - amount, if_match=source.etag)
        credit = Put(payee, target.value + amount, if_match=target.etag)
        # If a node dies before it answers, the client asks another one, and the batch is still done only once.
        with suppress(ConditionFailedError):  # Another teller was faster.
            bank.atomic([debit, credit])
            return True


def teller(end: float) -> int:
    """Makes random transfers, and returns how many."""
    count = 0
    while time.monotonic() < end:
        payer, payee = random.sample(ACCOUNTS, 2)
        try:
            count += transfer(payer, payee, random.randint(1, 20))
        except AnnulusError as error:
            print(error, file=sys.stderr)  # For example without a majority. No transfer is ever half done.
    return count


def audit() -> None:
    """Reads all accounts at one moment."""
    balances = [result.value for result in bank.atomic(map(Get, ACCOUNTS))]
    print(f"sum {sum(balances)} of {balances}", flush=True)
    if sum(balances) != OPENING_BALANCE * len(ACCOUNTS):
        sys.exit("the sum has changed")


if __name__ == "__main__":
    bank.declare(consistency="strong")
    with suppress(ConditionFailedError):  # An earlier run has opened them.
        bank.atomic(Put(account, OPENING_BALANCE, if_absent=True) for account in ACCOUNTS)
    end = time.monotonic() + float(sys.argv[1] if len(sys.argv) > 1 else 60)
    with ThreadPoolExecutor(TELLERS) as pool:
        counts = pool.map(teller, [end] * TELLERS)
        while time.monotonic() < end:
            try:
                audit()
            except AnnulusError as error:
                print(error, file=sys.stderr)
            time.sleep(0.5)
    audit()
    print(f"the sum is the same after {sum(counts)} transfers")
