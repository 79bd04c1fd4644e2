"""Feeds random input to the decoders for a given time, and prints the command that reproduces each failure.

python -m tests.fuzz --minutes 10               # all decoders in turn, with a new seed
python -m tests.fuzz --minutes 10 dns compose   # only these decoders
python -m tests.fuzz --seed 7 --number 1234 dns # replay one input, with the full traceback
"""

from __future__ import annotations

import argparse
import secrets
import sys
import time
from itertools import count

from tests.fuzz.decoders import DECODERS
from tests.fuzz.trial import FuzzFailure, run_fuzz_case

ROUND = 200
"""The number of inputs for one decoder before switching to the next."""


def main() -> int:
    """Run the fuzzer and return the exit code, which is 1 if a decoder failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description="Random input for every decoder.")
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"decoders: {', '.join(DECODERS)} (default: all)")
    parser.add_argument("--minutes", type=float, default=1.0)
    parser.add_argument("--seed", default="")
    parser.add_argument("--number", type=int, help="only this input")
    asked = parser.parse_args()
    for name in asked.names:
        if name not in DECODERS:
            parser.error(f"there is no decoder {name}; known: {', '.join(DECODERS)}")
    chosen = [DECODERS[name] for name in asked.names or DECODERS]
    seed = asked.seed or secrets.token_hex(4)
    if asked.number is not None:
        for decoder in chosen:
            run_fuzz_case(decoder, seed, asked.number)
        return 0
    end, failed, tried = time.monotonic() + asked.minutes * 60, set[str](), 0
    for first in count(0, ROUND):
        for decoder in chosen:
            for number in range(first, first + ROUND):
                if time.monotonic() >= end or decoder.name in failed:
                    break
                tried += 1
                try:
                    run_fuzz_case(decoder, seed, number)
                except FuzzFailure as failure:
                    print(failure, flush=True)
                    failed.add(decoder.name)
        if time.monotonic() >= end or len(failed) == len(chosen):
            break
    print(f"seed {seed}: {tried} inputs for {len(chosen)} decoders, of which {len(failed)} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
