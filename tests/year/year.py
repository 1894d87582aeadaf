"""A year alone, for `scripts/check-life --year`: the wall clock advances, and the operator acts only when a message asks.

After each step the site is served, and all that fell due has happened or was announced in time. No other message may come.
The judges only read. Timers on the monotonic clock do not advance here, so the light simulator tests those.

Arguments: the binary, the number of servers, and `faults` or `no-faults`.
"""

import json
import os
import re
import sys
import time
from collections.abc import Callable
from typing import Any

from world import DAY_S, OUTSIDE, Failure, World, eventually, on, shell

# A longer step could jump over the 18 days in which a node must renew its certificate at the latest.
STEP_DAYS = 17
LAST_DAY = 22 * STEP_DAYS
HANG_DAY = 4 * STEP_DAYS
UPDATE_DAY = 10 * STEP_DAYS
# This is the first step within 30 days of the key's end.
KEY_DAY = 20 * STEP_DAYS
# The default retention keeps more backups than a year has steps.
KEPT_BACKUPS = 5
# Weekly checks and trials would be due at each step, and take most of its time.
CHECKS = "0 0 1 * *"
DAY = "%Y-%m-%d"
MONTH = "%Y-%m"


def require(holds: object, evidence: object) -> None:
    if not holds:
        raise Failure(evidence)


def ask(command: str) -> Any:
    return json.loads(on("m1", f"skep --json {command}"))


class Year:
    def __init__(self, world: World, has_faults: bool) -> None:
        self.world = world
        self.has_faults = has_faults
        self.broken_rules: set[str] = set()
        # The ids of the alerts that something due explains.
        self.explained: set[str] = set()

    def play(self) -> None:
        self.set_up()
        for day in range(STEP_DAYS, LAST_DAY + 1, STEP_DAYS):
            self.step(day)
        self.judge("old backups are removed", self.keeps_few_backups)
        self.judge("CI can deploy", lambda: shell("SKEP_CONTEXT=$(cat ci.context) skep up"))
        self.judge("the last backup can be restored", lambda: on("m1", "skep volume restore --yes shop_data"))
        self.judge("the site is served", self.is_served)
        self.judge("what was due has one message, and one for its end; nothing else has any", self.has_no_other_message)

    def set_up(self) -> None:
        commands = f"""skep https enable --accept-terms --acme-url https://{OUTSIDE}:14000/dir --acme-ca ca.pem
            skep up
            skep backup enable $PWD/repository --key-file recovery.key --keep last={KEPT_BACKUPS} --check-schedule '{CHECKS}'
            skep backup now
            skep backup check
            skep user add ci --role deployer --stack shop >ci.context
            skep alert add ops http://{OUTSIDE}:5000/"""
        on("m1", commands)
        self.page = eventually(lambda: self.visit(self.world.servers["m1"]))
        self.judge_backups()
        on("m1", "skep alert update --after 10s")

    def step(self, day: int) -> None:
        last_server = list(self.world.servers)[-1]
        if self.has_faults and day == HANG_DAY:
            self.world.next_run_hangs = True
        if self.has_faults and day == UPDATE_DAY:
            on(last_server, "touch /run/reboot-required")
        self.world.go_to(day)

        if self.has_faults and day == HANG_DAY + STEP_DAYS:
            self.judge("a hung job is announced", self.end_hung_job)
        if self.has_faults and day == UPDATE_DAY:
            self.judge("a reboot is announced", lambda: self.reboot(last_server))
        if day == KEY_DAY:
            self.judge("a key is announced before it expires", self.renew_key)

        self.judge_backups()
        self.judge("the job runs", lambda: require(self.world.last_run_day == day, f"day {self.world.last_run_day} had its last run"))
        self.judge("certificates are renewed", self.has_certificates)
        self.judge("the site is served", self.is_served)
        self.judge("nothing else is wrong", self.has_no_other_finding)

    def judge_backups(self) -> None:
        self.judge("backups are made", lambda: self.has_done("last_save", DAY))
        self.judge("backups are checked", lambda: self.has_done("last_check", MONTH))
        self.judge("backups are tried", lambda: self.has_done("trial", MONTH))

    def judge(self, rule: str, attempt: Callable[[], object]) -> None:
        """Waits until the rule holds. The year goes on without a broken rule, so that one run shows them all."""
        if rule in self.broken_rules:
            return
        try:
            eventually(attempt)
        except Failure as failure:
            print(f"day {self.world.day}: BROKEN: {rule}: {failure}")
            self.broken_rules.add(rule)

    # What the operator does

    def advice(self, subject: str, command: str) -> str:
        """Returns the whole command that a message about `subject` advises."""
        for alert in self.alerts():
            advised = re.search(f"`({command}[^`]*)`", alert["hint"])
            if advised and subject in alert["summary"] + alert["detail"]:
                self.explained.add(alert["id"])
                return advised[1]
        raise Failure(f"no message names {subject} and advises `{command}`")

    def end_hung_job(self) -> None:
        on("m1", self.advice("shop_invoices", "skep service update"))

    def reboot(self, server: str) -> None:
        self.advice(server, "skep cluster reboot")
        # The seeded lives have real reboots.
        on(server, "rm /run/reboot-required")

    def renew_key(self) -> None:
        on("m1", self.advice("user ci", "skep user renew").replace("NAME", "ci") + " >ci.context")

    # The judges

    def visit(self, address: str) -> str:
        return shell(f"curl -fsS --max-time 10 --cacert root.pem --resolve shop.test:443:{address} https://shop.test/")

    def is_served(self) -> None:
        for server, address in self.world.servers.items():
            require(self.visit(address) == self.page, f"{server} serves other data")

    def has_certificates(self) -> None:
        """Each certificate must outlast the next step, so that none is ever expired."""
        outlasts = f"openssl x509 -noout -enddate -checkend {(STEP_DAYS + 1) * DAY_S}"
        for server, address in self.world.servers.items():
            on(server, f"{outlasts} -in /var/lib/skep/pki/node.crt")
            shell(f"openssl s_client -connect {address}:443 -servername shop.test 2>/dev/null | {outlasts}")

    def has_done(self, work: str, period: str) -> None:
        """The work must have succeeded for each part in the present day or month."""
        present = time.strftime(period, time.gmtime(self.world.now_s()))
        parts = ask("backup ls")["parts"]
        require({part["name"] for part in parts} == {"swarm", "shop_data"}, parts)
        for part in parts:
            require(not part["running"] and not part["problems"], part)
            require(part.get(work) and part[work]["ended"].startswith(present), part)
            require(work != "trial" or part[work]["result"] == "restored", part)

    def keeps_few_backups(self) -> None:
        copies = ask("backup ls shop_data")["copies"]
        require(len(copies) == KEPT_BACKUPS, [copy["time"] for copy in copies])

    def has_no_other_finding(self) -> None:
        others = [finding for finding in ask("status")["findings"] if finding["alert"] not in self.explained]
        require(not others, others)

    def has_no_other_message(self) -> None:
        sent = [(alert["id"], alert["status"]) for alert in self.alerts()]
        expected = [(alert, status) for alert in self.explained for status in ["open", "ended"]]
        require(sorted(sent) == sorted(expected), [message["text"] for message in self.world.messages])

    def alerts(self) -> list[Any]:
        return [alert for message in self.world.messages for alert in message["alerts"]]


def main() -> int:
    if os.getpid() != 2:
        sys.exit("run `scripts/check-life --year`: outside its namespaces, this would change the machine's /etc")
    binary, servers, faults = sys.argv[1:]
    began_s = time.monotonic()
    world = World(binary, int(servers))
    year = Year(world, faults == "faults")
    try:
        world.start()
        year.play()
    except Failure as failure:
        print(f"the set-up has failed: {failure}")
        return 2
    finally:
        world.stop()
    seconds = time.monotonic() - began_s
    print(f"{LAST_DAY} days in {seconds:.0f} s; servers: {servers}, messages: {len(world.messages)}, broken rules: {len(year.broken_rules)}")
    return 1 if year.broken_rules else 0


if __name__ == "__main__":
    sys.exit(main())
