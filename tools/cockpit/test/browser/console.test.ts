// The page in Cockpit, and the daemon's status page, against one real cluster.

import assert from "node:assert/strict";
import { chownSync, readFileSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";

import type { Locator } from "playwright-core";

import { DESKTOP, overflow, PHONE, screenshot, shows } from "./browser.ts";
import { CONFIG_DIR, exportOf, runDir, STATUS_PAGE, statusOf, twinadm } from "./cluster.ts";
import { USER } from "./cockpit.ts";
import { DIR, eventually, run, start, write } from "./sandbox.ts";
import { cluster, cockpit, open, setUp, step, ui } from "./scenario.ts";

const MARKUP = "<img src=x onerror=alert(1)>&amp;";
const HAS_MARKUP = /<img src=x onerror=alert\(1\)>&amp;/;

async function roleOf(resource: string, node: "kvm-a" | "kvm-b") {
  return (await statusOf(node)).resources.find((it) => it.name === resource)?.role;
}

/** The table keeps its head in view, and a resource from its end opens at its title. */
async function scrollInLowWindows(): Promise<void> {
  const top = (part: Locator) => part.evaluate((element) => element.getBoundingClientRect().top);
  await ui.page.setViewportSize({ ...DESKTOP, height: 160 });
  await eventually(async () => {
    await ui.resource("vm-web").evaluate((row) => row.scrollIntoView());
    assert.equal(Math.round(await top(ui.main.getByRole("columnheader", { name: "kvm-b" }))), 0);
  });
  await ui.page.setViewportSize({ ...PHONE, height: 500 });
  await ui.follow("vm-web");
  await shows(ui.header, /vm-web/);
  await eventually(async () =>
    assert.ok((await top(ui.header)) >= 0, "the title is above the window"),
  );
  await ui.follow("lab");
}

/** Both pages follow a dark style, and fit a phone. */
async function lookInEachStyle(): Promise<void> {
  const { page: statusPage } = await open(STATUS_PAGE);
  await shows(statusPage.getByRole("row", { name: /^vm-web/ }), /\d %/);
  await screenshot(ui.page, "light");
  await screenshot(statusPage, "status-page-light");
  for (const page of [ui.page, statusPage]) await page.emulateMedia({ colorScheme: "dark" });
  await eventually(async () => {
    assert.equal(await ui.main.evaluate((it) => getComputedStyle(it).colorScheme), "dark");
  });
  await screenshot(ui.page, "dark");
  for (const page of [ui.page, statusPage]) await page.setViewportSize(PHONE);
  for (const part of [ui.main, statusPage.locator("body")]) {
    await eventually(async () => assert.equal(await overflow(part), 0));
  }
  await screenshot(ui.page, "phone");
  await screenshot(statusPage, "status-page-phone");
  await scrollInLowWindows();
  await statusPage.close();
  await ui.page.emulateMedia({ colorScheme: "light" });
  await ui.page.setViewportSize(DESKTOP);
}

setUp();

step("nodes, links and new resources appear", async () => {
  await shows(ui.region("Resources"), /No resources yet/);
  await cluster.create("kvm-a", "vm-web", "32MiB");
  await cluster.create("kvm-a", "vm-db", "8MiB", MARKUP);
  await shows(ui.header, /^lab Healthy Quorum: kvm-a sees 3 of 3 voters$/);
  await shows(ui.topology("kvm-a"), /\(here\) Online Serves 2 resources/);
  await shows(ui.topology("arb"), /Online Arbitrator/);
  await shows(ui.topology("kvm-a to kvm-b"), /^RTT \d/);
  await shows(ui.topology("kvm-b to arb"), /^up$/);
  await shows(
    ui.resource("vm-web"),
    /32 MiB No client Primary UpToDate Secondary UpToDate In sync No backup · never verified/,
  );
  await shows(ui.region("Pools"), /kvm-a: \S+ .* free .* kvm-b: \S+ .* free/);
});

step("writes show as throughput and latency", async () => {
  const writes = ["-w", "-c", "1000000", "-d", "1", "-s", "4096", "-f", "raw"];
  const writer = start("writer", "qemu-img", ["bench", ...writes, exportOf("kvm-a", "vm-web")]);
  try {
    await shows(ui.resource("vm-web"), /1 NBD client/);
    await shows(ui.region("Activity"), /Write [1-9][\d.]* [KM]iB\/s.* 99th percentile \d/);
  } finally {
    writer.kill("SIGKILL");
  }
  await shows(ui.resource("vm-web"), /No client/);
});

step("a move runs only after its command is confirmed", async () => {
  await ui.button("Move vm-db to kvm-b").click();
  await shows(ui.region("Plan"), /vm-db: .*kvm-b/);
  await screenshot(ui.page, "dialog");
  await ui.button("Cancel").click();
  await ui.command("Move vm-web to kvm-b", "twinadm move vm-web kvm-b");
  await shows(ui.region("Commands"), /vm-web moved from kvm-a to kvm-b/);
  await shows(ui.replica("vm-web", "kvm-b"), /^Primary UpToDate$/);
  assert.equal(await roleOf("vm-web", "kvm-b"), "Primary");
  assert.equal(await roleOf("vm-db", "kvm-a"), "Primary");
});

step("a verify runs on the Primary, and its result appears", async () => {
  await ui.command("Verify vm-web", "twinadm verify vm-web --node kvm-b");
  await ui.follow("vm-web");
  await shows(ui.region("Replication"), /Last verify .*: no differences/);
});

step("the move is among the tasks, and in the history", async () => {
  await ui.follow("Tasks");
  await shows(ui.region("Tasks"), /Move vm-web kvm-a .* Done/);
  await ui.follow("History");
  await shows(ui.region("Why kvm-b has its role"), /kvm-b is Primary/);
  await shows(ui.region("History"), /moved from kvm-a to kvm-b/);
  await screenshot(ui.page, "history");
  await ui.follow("lab");
});

step("maintenance begins, and ends by the advice of its problem", async () => {
  await ui.command("Begin maintenance", "twinadm maintenance on");
  await shows(ui.header, /Maintenance: no failover/);
  await ui.button("End maintenance").waitFor();
  await ui.button("Dismiss").click();
  // The hosts' reports arrive one by one, and a click is lost if the list changes under it.
  await shows(ui.region("Problems"), /W0143 on kvm-a, kvm-b/);
  await ui
    .region("Problems")
    .getByRole("button", { name: /^twinadm maintenance off/ })
    .first()
    .click();
  await screenshot(ui.page, "advice");
  await ui.succeed(/maintenance off/);
});

step("a schedule that cannot work is refused in its dialog, which keeps the entries", async () => {
  await ui.follow("vm-web", "Backups");
  await ui.ask("Schedule backups of vm-web", { Directory: join(DIR, "kvm-a"), Time: "25:99" });
  assert.equal(await ui.dialog.getByLabel("Time").getAttribute("aria-invalid"), "true");
  await ui.dialog.getByLabel("Time").fill("01:00");
  await shows(ui.region("Plan"), /mounted.* E0877/);
  assert.equal(await ui.confirmation.isDisabled(), true);
  await screenshot(ui.page, "schedule-refused");
  await ui.button("Cancel").click();
  await ui.follow("lab");
});

step("a host is drained and resumed", async () => {
  await ui.command("Drain kvm-b", "twinadm node drain kvm-b");
  await shows(ui.region("Commands"), /1 moved to kvm-a/);
  await shows(ui.topology("kvm-b"), /Standby Serves 0 resources/);
  await ui.command("Resume kvm-b", "twinadm node resume kvm-b");
  await shows(ui.topology("kvm-b"), /Online/);
  await ui.button("Dismiss").click();
});

step("a resync advances, pauses and finishes", async () => {
  await run("qemu-io", "-f", "raw", "-c", "write 0 32M", exportOf("kvm-a", "vm-web"));
  await twinadm("kvm-a", "resync", "vm-web", "--max-rate", "128KiB/s");
  await twinadm("kvm-b", "invalidate", "vm-web", "--from", "kvm-a", "--yes");
  const row = ui.resource("vm-web");
  const done = async () => Number(await row.getByRole("progressbar").getAttribute("aria-valuenow"));
  const first = await done();
  // Without a message, Node.js parses the compiled source for one, which can take minutes.
  await eventually(async () => assert.ok((await done()) > first, "it stands still"));
  await shows(row, /Inconsistent Resync \d+% .* of 32 MiB · [\d.]+ [KM]iB\/s · .* s left/);
  await shows(ui.region("Problems"), /vm-web: one up-to-date copy.* Next step: /);
  await ui.command("Pause the resync of vm-web", "twinadm pause-sync vm-web");
  await shows(row, /of 32 MiB · paused/);
  await ui.follow("vm-db");
  await shows(ui.header, /vm-db Healthy/);
  assert.equal(await ui.main.locator(".problems > *").count(), 0);
  await ui.follow("lab");
  await lookInEachStyle();
  await twinadm("kvm-a", "resync", "vm-web", "--max-rate", "unlimited");
  await ui.command("Resume resyncs of vm-web", "twinadm resume-sync vm-web");
  await shows(row, /Secondary UpToDate In sync/);
});

step("markup in a disk path and in an error message stays text", async () => {
  const hook = join(CONFIG_DIR, "hooks/pre-promote");
  write(hook, `#!/bin/sh\necho '${MARKUP}'\nexit 1\n`, 0o755);
  await eventually(async () => assert.match(await twinadm("kvm-b", "status"), /"pre-promote"/));
  await ui.command("Move vm-db to kvm-b", "twinadm move vm-db kvm-b");
  await shows(ui.region("Commands"), HAS_MARKUP);
  rmSync(hook);

  const disk = join(DIR, "kvm-a", MARKUP, "vm-db.img");
  await twinadm("kvm-a", "detach", "vm-db");
  renameSync(disk, `${disk}.away`);
  await assert.rejects(twinadm("kvm-a", "attach", "vm-db"));
  await ui.follow("vm-db");
  await shows(ui.region("Disks"), HAS_MARKUP);
  await shows(ui.region("Problems"), HAS_MARKUP);
  assert.equal(await ui.main.locator("img").count(), 0);
  await screenshot(ui.page, "markup");

  const { page } = await open(STATUS_PAGE);
  await shows(page.getByRole("row", { name: /^vm-db/ }), HAS_MARKUP);
  await shows(page.locator("pre"), HAS_MARKUP);
  await screenshot(page, "status-page-markup");
  await page.close();

  renameSync(`${disk}.away`, disk);
  await eventually(() => twinadm("kvm-a", "attach", "vm-db"));
  await ui.follow("lab");
  await ui.button("Dismiss").click();
});

step("a qualification of either host appears", async () => {
  await ui.follow("Qualification");
  await shows(ui.region("Last run"), /has not been qualified yet/);
  // Votes in memory may fail it.
  await twinadm("kvm-b", "qualify", "--only", "readiness").catch(() => "");
  await ui.follow("Overview", "Qualification");
  await shows(
    ui.region("Last run"),
    /on kvm-b, in \d+ s\. Not run: speed, guest, failures, power-cut/,
  );
  await shows(ui.region("Readiness"), /\d+ checks passed$/);
  await ui.region("Readiness").getByText("checks passed").click();
  await shows(ui.region("Readiness"), /Passed doctor-nodes/);

  const sample = readFileSync("test/unit/qualification.json", "utf8")
    .replace(/(?<="started_unix_millis": )\d+/, String(Date.now()))
    .replace("no time was left", MARKUP);
  write(join(DIR, "kvm-a/state/qualify/last.json"), sample);
  await ui.follow("Overview", "Qualification");
  await shows(ui.region("Last run"), /Migration pause 62 ms .* 1 check failed/);
  await shows(ui.region("Last run"), /1 check failed .* Failed link .* Suggested: twinadm set net/);
  await shows(ui.region("Speed"), /Throughput .* 480 MiB\/s .* Next step: set the same MTU/);
  await shows(ui.region("Guest"), HAS_MARKUP);
  await screenshot(ui.page, "qualification");
  await ui.page.setViewportSize(PHONE);
  await eventually(async () => assert.equal(await overflow(ui.main), 0));
  await screenshot(ui.page, "qualification-phone");
  await ui.page.setViewportSize(DESKTOP);
  await ui.follow("Overview");
});

step("a user logs in, can only look, and turns administrative access on and off", async () => {
  const user = await open(await cockpit.session("kvm-a", "by-login"));
  const { page } = user;
  await user.logIn(USER);
  await shows(user.main, /You may not read the status.*E0801/);
  await screenshot(page, "no-permission");
  // As if the user's group were `twinblk`.
  chownSync(join(runDir("kvm-a"), "control.sock"), 0, USER.id);
  await shows(user.main, /Healthy.* Commands need administrative access/);
  assert.equal(await user.button("Move vm-web to kvm-b").isDisabled(), true);
  await screenshot(page, "read-only");
  await user.follow("vm-web", "Backups");
  await shows(user.region("Backups"), /Turn on administrative access/);
  await user.follow("Snapshots");
  await shows(user.region("Snapshots"), /Turn on administrative access/);

  await page.getByRole("button", { name: "Limited access" }).click();
  await page.getByRole("dialog").locator("input[type=password]").fill(USER.password);
  await page.getByRole("button", { name: "Authenticate" }).click();
  await shows(user.region("Snapshots"), /No snapshots/);
  await page.reload();
  await user.follow("lab");
  await user.ask("Verify vm-web");
  await user.succeed(/verify vm-web/);
  await screenshot(page, "administrator");

  await page.getByRole("button", { name: "Administrative access" }).click();
  await page.getByRole("button", { name: "Limit access" }).click();
  await shows(user.main, /Commands need administrative access/);
  assert.deepEqual(user.errors, []);
  await page.close();
});

step("a failover appears, on the arbitrator and on the status page too", async () => {
  await twinadm("kvm-a", "move", "vm-web", "kvm-b");
  await cluster.waitHealthy();
  const arbitrator = await open(await cockpit.session("arb"));
  const { page: statusPage } = await open(STATUS_PAGE);
  const statusRow = statusPage.getByRole("row", { name: /^vm-web/ });
  await shows(statusRow, /^vm-web Secondary UpToDate kvm-b Connected UpToDate/);
  for (const it of [ui, arbitrator])
    await shows(it.replica("vm-web", "kvm-b"), /^Primary UpToDate$/);

  await cluster.kill("kvm-b");
  for (const it of [ui, arbitrator]) {
    await shows(it.replica("vm-web", "kvm-a"), /^Primary UpToDate$/);
    await shows(it.replica("vm-web", "kvm-b"), /^Unknown/);
    await shows(it.topology("kvm-b"), /Unreachable/);
    await shows(it.topology("kvm-a to kvm-b"), /^down$/);
    await shows(it.region("Problems"), /kvm-b.* Next step: /);
  }
  await shows(statusRow, /^vm-web Primary UpToDate kvm-b Connecting/);
  await screenshot(ui.page, "failover");
  await statusPage.close();

  await cluster.kill("kvm-a");
  await shows(ui.main, /^The twinblk daemon does not answer/);
  await screenshot(ui.page, "daemon-away");
  await shows(arbitrator.main, /No quorum.* No host has answered/);
  await screenshot(arbitrator.page, "arbitrator-alone");
  await arbitrator.page.close();
  await Promise.all([cluster.start("kvm-a"), cluster.start("kvm-b")]);
});
