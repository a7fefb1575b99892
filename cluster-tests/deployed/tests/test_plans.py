"""Tests the plans, the stored form of a history, and the manual's copy of the clients' bugs."""

import tempfile
from pathlib import Path

from lib.commands import REPOSITORY

from deployed.clients import CLIENTS
from deployed.history import History, Outcome
from deployed.judges.client_bugs import CLIENT_BUGS
from deployed.plans import FAMILIES, draw_plan
from deployed.report import Report
from deployed.tests.story import Story


class Plans(Story):
    def test_seed_always_draws_the_same_plan(self) -> None:
        self.assertEqual(draw_plan(7, list(FAMILIES)), draw_plan(7, list(FAMILIES)))

    def test_seeds_draw_every_client_in_every_setup(self) -> None:
        plans = [draw_plan(seed, list(FAMILIES)) for seed in range(100)]
        setups = {
            (one.name, plan.has_balancer, plan.has_old_topics) for plan in plans for one in plan.clients
        }
        self.assertEqual(len(setups), 4 * len(CLIENTS))

    def test_each_family_fills_a_plan_alone(self) -> None:
        for family in FAMILIES:
            for seed in range(100):
                self.assertTrue(draw_plan(seed, [family]).events)

    def test_stored_history_gives_the_fate_of_a_lost_message(self) -> None:
        self.deliver(self.send(1), 2, Outcome.FAILED)
        with tempfile.TemporaryDirectory() as folder:
            self.history.save(Path(folder, "history.json"))
            loaded = History.load(Path(folder, "history.json"))
        self.assertEqual(loaded, self.history)
        self.assertIn("billing had it from 2.0 s to 2.0 s: failed", "\n".join(Report(loaded, False).lines()))

    def test_compatibility_page_shows_the_bugs_of_clients(self) -> None:
        page = (REPOSITORY / "docs/reference/compatibility.md").read_text()
        section = page.split("### Bugs of clients\n")[1].split("\n#")[0]
        rows = [line for line in section.splitlines() if line.startswith("| ")]
        self.assertEqual(rows[1:], [bug.row() for bug in CLIENT_BUGS])
