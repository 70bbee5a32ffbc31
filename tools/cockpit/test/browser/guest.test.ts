// The daily work on a real guest. It runs on kvm-b and the page on kvm-a, so each task crosses the hosts.

import assert from "node:assert/strict";
import { mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { after } from "node:test";

import { DESKTOP, overflow, PHONE, screenshot, shows } from "./browser.ts";
import { statusOf, twinadm } from "./cluster.ts";
import { Libvirt, libvirtUri } from "./libvirt.ts";
import { DIR, eventually, run } from "./sandbox.ts";
import { cluster, cockpit, openSession, setUp, step, ui } from "./scenario.ts";

const HOSTS = ["kvm-a", "kvm-b"] as const;
const IMAGES = join(DIR, "images");
const BACKUPS = join(DIR, "backup");
const WRITTEN_LEN = 8 << 20;
const QUALIFY_MS = 660_000;

const [here, there] = [new Libvirt("kvm-a"), new Libvirt("kvm-b")];

setUp(async () => {
  // Snapshots need reflinks, and a schedule refuses a tmpfs.
  for (const directory of [IMAGES, BACKUPS]) {
    await run("truncate", "--size=2G", `${directory}.xfs`);
    await run("mkfs.xfs", "-q", "-m", "reflink=1", `${directory}.xfs`);
    await run("mount", "-o", "loop,X-mount.mkdir", `${directory}.xfs`, directory);
  }
  // The daemons must not prepare the machine's own libvirt.
  await run("mount", "-t", "tmpfs", "-o", "X-mount.mkdir", "libvirt", "/etc/libvirt");
  for (const host of HOSTS) mkdirSync(join(IMAGES, host));
  await Promise.all([here.start(), there.start()]);
  // A migration's socket and the journal of qualify's guest are among libvirt's files. The page runs on kvm-a.
  await run("env", ...here.sharing, "true");
  cluster.wrappers.set("kvm-b", ["unshare", "--mount", ...there.sharing]);
  await here.define("&lt;i&gt;mail", join(IMAGES, "mail.img"));
  await there.define("web", join(IMAGES, "web.img"));
  await there.virsh("start", "web");
});

after(() => {
  here.stop();
  there.stop();
});

async function writeInGuest(byte: number): Promise<void> {
  const write = `qemu-io -d virtio-disk0/virtio-backend "write -f -P ${byte} 0 ${WRITTEN_LEN}"`;
  await there.virsh("qemu-monitor-command", "--hmp", "web", write);
}

async function assertReplicasHold(byte: number): Promise<void> {
  for (const host of HOSTS) {
    const path = (await statusOf(host)).resources[0]?.volumes[0]?.disk_path;
    const data = readFileSync(path ?? "").subarray(0, WRITTEN_LEN);
    assert.ok(
      data.equals(Buffer.alloc(WRITTEN_LEN, byte)),
      `${host} begins with ${String(data[0])}`,
    );
  }
}

step("a running guest of the other host is protected", async () => {
  await writeInGuest(1);
  const guests = ui.region("Unprotected guests");
  await shows(guests, /<i>mail Shut off kvm-a .* web Running kvm-b/);
  await shows(ui.main, /2 unprotected guests: <i>mail, web/);
  await ui.button("Show the unprotected guests").click();
  await screenshot(ui.page, "unprotected");
  await ui.ask("Protect web", { Storage: HOSTS.map((it) => `${it}:${IMAGES}/${it}`).join(", ") });
  await shows(ui.region("Plan"), /images\/kvm-a/);
  await screenshot(ui.page, "protect");
  await ui.succeed(/web is protected/);
  await shows(
    ui.resource("vm-web"),
    /web running Secondary UpToDate Primary UpToDate In sync Fails over/,
  );
  await ui.button("Protect web").waitFor({ state: "detached" });
  await assertReplicasHold(1);
  await screenshot(ui.page, "protected");
});

step("a guest that would not fail over says so", async () => {
  await twinadm("kvm-a", "set", "vm-web.failover=manual");
  await shows(ui.resource("vm-web"), /Would not fail over .*manual/);
  await shows(ui.header, /1 would not fail over/);
  await screenshot(ui.page, "manual");
  await twinadm("kvm-a", "set", "--unset", "vm-web.failover");
});

step("a snapshot is taken on both hosts", async () => {
  await ui.follow("vm-web", "Snapshots");
  await ui.ask("Take a snapshot of vm-web", { Name: "--help" });
  assert.equal(await ui.confirmation.isDisabled(), true);
  await ui.dialog.getByLabel("Name").fill("before-upgrade");
  await ui.succeed(/before-upgrade/);
  await shows(ui.region("Snapshots"), /before-upgrade .* Crash-consistent Ready Ready/);
  await screenshot(ui.page, "snapshots");
});

step("the running guest gets a larger disk, and another one", async () => {
  await ui.follow("Summary");
  await ui.ask("Grow disk 0 of vm-web", { "New size": "24 MiB" });
  await ui.succeed(/resize vm-web\/0 --size 24MiB --extend/);
  await ui.ask("Add a disk to vm-web", { Size: "8M" });
  await ui.succeed(/--attach/);
  await shows(ui.region("Disks"), /0 24 MiB .* 1 8 MiB/);
  assert.match(await there.virsh("domblkinfo", "web", "vda"), /Capacity: +25165824/);
  assert.match(await there.virsh("domblkinfo", "web", "vdb"), /Capacity: +8388608/);
  const screen = await ui.main.getByRole("link", { name: "Screen on kvm-b" }).getAttribute("href");
  assert.equal(screen, "https://kvm-b:9090/machines#/vm?name=web&connection=system");
  await screenshot(ui.page, "resource");
});

step("the running guest is backed up", async () => {
  await writeInGuest(2);
  await ui.follow("Backups");
  await ui.main.getByLabel("Directory").fill(`${BACKUPS}/vm-web`);
  await shows(ui.region("Backups"), /No backups on kvm-a or kvm-b/);
  await ui.ask("Back up vm-web");
  await ui.succeed(/backup 1 of vm-web is complete/);
});

step(
  "a task outlives its tab and its session, shows its progress, and is interrupted",
  async () => {
    await twinadm("kvm-a", "set", "backup.max-rate=64KiB/s");
    await ui.page.reload();
    await ui.main.getByLabel("Directory").fill(`${BACKUPS}/slow`);
    await ui.ask("Back up vm-web");
    await shows(ui.dialog, /--max-rate/);
    await ui.confirmation.click();
    await ui.region("Commands").getByRole("progressbar").waitFor();
    await screenshot(ui.page, "running");
    await ui.page.close();
    cockpit.stop();
    await openSession();
    await ui.follow("Tasks");
    await shows(ui.region("Tasks"), /[1-9]\d?% .* of .* left/);
    await ui.main
      .getByRole("row", { name: /Backup .* Done/ })
      .getByRole("button")
      .click();
    await shows(ui.main.locator(".log"), /backup 1 of vm-web is complete/);
    await screenshot(ui.page, "tasks");
    await ui.main.getByRole("button", { name: "Interrupt task" }).click();
    await ui.succeed(/is cancelled/);
    await shows(ui.region("Tasks"), /Backup vm-web kvm-b .* Failed/);
  },
);

step("a restore needs a stopped guest and the typed name", async () => {
  await writeInGuest(3);
  await ui.follow("Overview", "vm-web", "Backups");
  await ui.ask("Restore backup 1 into vm-web", { "Type vm-web": "vm-web" });
  await shows(ui.dialog, /web is running. Stop it first/);
  assert.equal(await ui.confirmation.isDisabled(), true);
  await screenshot(ui.page, "restore-refused");
  await ui.button("Cancel").click();

  await ui.ask("Force web off", { "Type web": "web" });
  await ui.succeed(/stop vm-web --force/);
  await shows(ui.header, /web: stopped on kvm-b/);
  await ui.ask("Restore backup 1 into vm-web", { "Type vm-web": "vm-we" });
  await ui.dialog.getByRole("listitem").first().waitFor();
  assert.equal(await ui.confirmation.isDisabled(), true);
  await assertReplicasHold(3);
  await ui.dialog.getByLabel("Type vm-web").fill("vm-web");
  await screenshot(ui.page, "restore");
  await ui.succeed(/--at 1/);
  await assertReplicasHold(2);
});

step("the guest is rolled back, and started", async () => {
  await ui.follow("Snapshots");
  await ui.ask("Roll vm-web back to before-upgrade", { "Type vm-web": "vm-web" });
  await ui.succeed(/rollback/);
  await assertReplicasHold(1);
  await ui.ask("Delete the snapshot before-upgrade", { "Type before-upgrade": "before-upgrade" });
  await ui.succeed(/is removed/);
  await shows(ui.region("Snapshots"), /No snapshots/);
  await ui.ask("Start web");
  await ui.succeed(/start vm-web/);
  assert.match(await there.virsh("domstate", "web"), /running/);
});

step("backups are verified and scheduled", async () => {
  await ui.follow("Backups");
  await ui.ask("Verify the backups of vm-web on kvm-b");
  await ui.succeed(/good: 1/);
  await ui.ask("Schedule backups of vm-web", { Directory: BACKUPS, Time: "01:00" });
  await screenshot(ui.page, "schedule");
  await ui.succeed(/backup.schedule=01:00/);
  await shows(ui.region("Backups"), /Scheduled: 01:00 UTC/);
  await screenshot(ui.page, "backups");
});

step("a guest that is off gets a name of its own, has a screen, and stays off", async () => {
  await ui.follow("lab");
  const Storage = HOSTS.map((host) => `${host}:${IMAGES}/${host}`).join(", ");
  await ui.ask("Protect <i>mail", { "Resource name": "vm-web", Storage });
  await ui.region("Plan").locator(".pf-m-danger").waitFor();
  await ui.dialog.getByLabel("Resource name").fill("post");
  await ui.succeed(/is protected/);
  await ui.follow("post");
  await ui.button("Screen").click();
  await ui.page.waitForURL(/\/machines#\/vm\?name=%3Ci%3Email&connection=system$/);
  await ui.page.frameLocator('iframe[name$="/machines"]').locator("#app > *").first().waitFor();
  await ui.page.goBack();
  await ui.ask("Move post to kvm-b");
  await shows(ui.region("Plan"), /<i>mail stays off/);
  await ui.succeed(/kvm-b/);
  assert.match(await there.virsh("domstate", "<i>mail"), /shut off/);
});

step("a drain offers to reboot a guest that cannot migrate live", async () => {
  await twinadm("kvm-a", "set", `vm-web.guest.migrate-to=${libvirtUri("{node}-nowhere")}`);
  await ui.follow("lab");
  await ui.ask("Drain kvm-b");
  await shows(ui.region("Plan"), /web is refused/);
  assert.equal(await ui.confirmation.isDisabled(), true);
  await screenshot(ui.page, "drain-refused");
  await ui.button("Reboot instead").click();
  await shows(ui.dialog, /web reboots.* twinadm node drain kvm-b --restart/);
  await screenshot(ui.page, "drain");
  await ui.button("Cancel").click();
  await twinadm("kvm-a", "set", "--unset", "vm-web.guest.migrate-to");
  await ui.follow("vm-web");
});

step("each tab fits a phone", async () => {
  await ui.page.emulateMedia({ colorScheme: "dark" });
  await ui.page.setViewportSize(PHONE);
  for (const tab of ["Summary", "Backups", "Tasks", "History"]) {
    await ui.follow(tab);
    await ui
      .region(tab === "Summary" ? "Disks" : tab)
      .locator("table")
      .waitFor();
    await eventually(async () => assert.equal(await overflow(ui.main), 0));
    await screenshot(ui.page, `phone-${tab.toLowerCase()}`);
  }
  await ui.page.setViewportSize(DESKTOP);
  await screenshot(ui.page, "history-dark");
  await ui.page.emulateMedia({ colorScheme: "light" });
});

step("the cluster is qualified beside the guest", async () => {
  const id = await there.virsh("domid", "web");
  await ui.follow("lab", "Qualification");
  await ui.ask("Qualify the cluster");
  await shows(ui.region("Plan"), /create the scratch resource twinblk-qualify/);
  await screenshot(ui.page, "qualify");
  await ui.confirmation.click();
  await ui.button("Dismiss").waitFor({ timeout: QUALIFY_MS });
  await ui.button("Dismiss").click();
  const figures = /Failover \d.* Migration pause \d.* Commit latency \d.* Throughput \d/;
  await shows(ui.region("Last run"), figures);
  await screenshot(ui.page, "qualified");
  for (const stage of ["Guest", "Cleanup"]) await ui.region(stage).locator("summary").click();
  await shows(ui.region("Guest"), /Passed live-migration kvm-b to kvm-a/);
  await shows(ui.region("Cleanup"), /Passed cleanup/);
  assert.equal(await there.virsh("domid", "web"), id);
});
