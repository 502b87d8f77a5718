"""Checks that the judges of this suite can fail, and that a missing measurement is no pass. Needs no cluster."""

import sys
import unittest
from unittest.mock import Mock, patch

sys.dont_write_bytecode = True
import control

control.extend_import_path()
import chart
import report
import rows
from goals import FAIL, GOALS, NOT_MEASURED, PASS, PATHS, SINGLE_PODS, Object, Result
from partitions import KINDS, Journal, Trial, parse_journal, plan
from pintle_system import Pintle


def result(system: str, row: str, failed: int, seconds: float, **changes: object) -> Result:
    impact: Object = {"sent": 9000, "failed": failed, "failed_in_healing": 0, "until_healed": False}
    impact.update(last_failure_us=seconds * 1e6, serves_again_us=seconds * 1e6, **changes)
    fault = {"paths": dict.fromkeys(PATHS + SINGLE_PODS, impact), "held_us": 10**7, "two_at_once": None, "restarted_containers": []}
    return Result(system, row, 1, faults=[{**fault, "server": machine, "failed_before": 0} for machine in ("m1", "m2", "m3")])


class Judges(unittest.TestCase):
    def check(self, results: list[Result], *verdicts: str) -> None:
        self.assertEqual(tuple(goal.judge(results)[0] for goal in GOALS if goal.row == results[0].row), verdicts)

    def test_one_miss_fails_a_goal(self) -> None:
        good = [result("pintle", "power-cut", 30, 1), result("upstream", "power-cut", 1600, 50)]
        self.check(good, PASS, PASS)
        self.check([*good, result("pintle", "power-cut", 200, 2.1)], FAIL, FAIL)
        self.check([*good, result("pintle", "power-cut", 30, 1, failed_in_healing=1)], FAIL, PASS)
        self.check([result("pintle", "recovery", 900, 9, until_healed=True)], FAIL, NOT_MEASURED, NOT_MEASURED)

    def test_missing_measurement_is_no_pass(self) -> None:
        self.assertEqual({goal.judge([])[0] for goal in GOALS}, {NOT_MEASURED})
        self.check([result("pintle", "recovery", 0, 0)], NOT_MEASURED, NOT_MEASURED, NOT_MEASURED)
        self.check([result("pintle", "stop-servers", 0, 0)], NOT_MEASURED, NOT_MEASURED)
        reboot = result("pintle", "reboot", 0, 0)
        self.check([reboot], PASS)
        self.check([reboot, Result("pintle", "reboot", 2, doubts=["interrupted"])], NOT_MEASURED)
        reboot.faults[0]["paths"]["dns"] = {"not_measured": "the client paused"}
        self.check([reboot], NOT_MEASURED)

    def test_faults_must_hit_every_machine_of_both_systems(self) -> None:
        results = [result("pintle", "power-cut", 30, 1), result("upstream", "power-cut", 1600, 50)]
        results[1].faults.pop()
        self.check(results, PASS, NOT_MEASURED)
        results[0].faults.pop()
        self.check(results, NOT_MEASURED, NOT_MEASURED)

    def test_stress_on_selected_machines_is_no_pass(self) -> None:
        stress = Result("pintle", "slow-disks", 1, faults=[{"server": "all", "held_us": 6 * 10**7, "moved_pods": []}])
        self.check([stress], PASS, PASS)
        stress.flags = "--machines m1"
        self.check([stress], NOT_MEASURED, NOT_MEASURED)

    def test_failures_between_faults_are_no_pass(self) -> None:
        upgrade = result("pintle", "upgrade", 0, 0)
        upgrade.faults[1]["failed_before"] = 40
        self.check([upgrade], NOT_MEASURED)
        upgrade.row = "power-cut"
        self.check([upgrade], NOT_MEASURED, NOT_MEASURED)

    def test_broken_upstream_cluster_is_no_reference(self) -> None:
        results = [result("pintle", "power-cut", 30, 1), result("upstream", "power-cut", 9999, 50)]
        results[1].violations = ["the cluster has not recovered"]
        self.check(results, PASS, NOT_MEASURED)
        self.assertNotIn("9,999", chart.render(results))

    def test_each_power_cut_must_hit_the_single_pods(self) -> None:
        hit = result("pintle", "recovery", 900, 25)
        self.check([hit], PASS, NOT_MEASURED, NOT_MEASURED)
        self.check([hit, result("pintle", "recovery", 0, 0)], NOT_MEASURED, NOT_MEASURED, NOT_MEASURED)

    def test_reset_fails_a_stress_that_did_not_finish(self) -> None:
        self.check([Result("pintle", "slow-disks", 1, resets=1, doubts=["a command failed"])], FAIL, NOT_MEASURED)
        self.assertEqual({goal.judge([Result("pintle", goal.row, 1)])[0] for goal in GOALS}, {NOT_MEASURED})

    def test_other_load_is_reported_and_is_no_pass(self) -> None:
        reboot = result("pintle", "reboot", 0, 0)
        reboot.flags = "--request-rate 10"
        self.check([reboot], NOT_MEASURED)
        self.assertIn(reboot.flags, report.render({"directory": reboot}))

    def test_commands_for_servers_use_no_node_name(self) -> None:
        self.assertNotIn("$NODE", " ".join(rows.DRILLS["stop-servers"].flags))

    def test_outage_that_an_early_healing_ends_is_no_pass(self) -> None:
        self.check([result("pintle", "power-cut", 30, 1, until_healed=True)], FAIL, NOT_MEASURED)

    def test_report_names_short_measurements(self) -> None:
        one_round = result("pintle", "reboot", 0, 0)
        short = [*[one_round] * 9, Result("pintle", "partitions", 1, partitions=[{}] * 49)]
        self.assertEqual(list(report.shortfalls(short)), ["partitions on pintle: 49 of 50", "reboot on pintle: 9 of 10 rounds (27 faults)"])
        self.assertEqual(list(report.shortfalls([one_round] * 10)), [])

    def test_chart_shows_only_what_was_measured(self) -> None:
        slow = result("upstream", "power-cut", 160, 50)
        slow.flags = "--request-rate 10"
        svg = chart.render([result("pintle", "power-cut", 30, 1), slow])
        self.assertEqual([svg.count(text) for text in ("<rect", "30 (3 faults)", "not measured")], [len(PATHS)] * 3)
        self.assertIn("not within 10 s", chart.render([result("upstream", "recovery", 900, 12, until_healed=True)]))

    def test_journal_shows_overlaps_and_lost_data(self) -> None:
        self.assertEqual(parse_journal("m1 7 0\nm2 8 1\nm2"), Journal("m2", lines=2, moves=1))
        self.assertEqual(parse_journal("m1 7 0\nm2 8 overlap\nm1 7 1\n").overlaps, 1)
        self.assertEqual(parse_journal("m1 7 0\nm2 8 0\n").gaps, 1)

    def test_overlap_before_the_first_partition_counts(self) -> None:
        partitions: list[Object] = []
        with patch("partitions.log"):
            Trial.run(Mock(totals=lambda: {"overlaps": 1, "gaps": 0, "moves": 0}), 1, 2, partitions)
        self.assertEqual([partition["overlaps"] for partition in partitions], [1, 0])

    def test_alert_must_end_before_the_next_fault(self) -> None:
        self.assertIn("wait-for-no-alert", " ".join(rows.DRILLS["break-link"].flags))
        Pintle.wait_for_no_alert(Mock(poll_alert=Mock(return_value=["alert", ""])), Mock(), Mock())
        with self.assertRaises(TimeoutError):
            Pintle.wait_for_no_alert(Mock(poll_alert=Mock(return_value=["alert"])), Mock(), Mock())

    def test_plan_follows_the_seed_and_has_every_kind(self) -> None:
        self.assertEqual(list(plan(1, 5)), list(plan(1, 50))[:5])
        self.assertEqual({partition.kind for partition in plan(2, len(KINDS))}, set(KINDS))


if __name__ == "__main__":
    unittest.main()
