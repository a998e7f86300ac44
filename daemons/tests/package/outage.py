"""The death of one test host, at a given time during a step of the test."""
import time
from concurrent.futures import ThreadPoolExecutor


class Outage:
    """Kills `victim` after `delay` seconds. If the step needs that host, it returns after `down` seconds. Otherwise it
    stays dead until the `with` block ends, which shows that the step succeeds without it."""

    def __init__(self, victim, delay, down, is_needed):
        self.victim, self.is_needed = victim, is_needed
        self.timer = ThreadPoolExecutor(1)
        self.ended = self.timer.submit(self.strike, delay, down)

    def strike(self, delay, down):
        time.sleep(delay)
        print(f"-- {self.victim.name} dies after {delay:.3f} s\n", end="", flush=True)
        self.victim.kill()
        if self.is_needed:
            time.sleep(down)
            self.revive()

    def revive(self):
        self.victim.boot()
        print(f"-- {self.victim.name} is back\n", end="", flush=True)

    def wait(self):
        """Waits until the victim is dead, or back if the step needs it."""
        self.ended.result()

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        self.timer.shutdown()
        if not error:
            self.wait()
            if not self.is_needed:
                self.revive()
