import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { argumentsOf, needsHost, planOf } from "../../src/model/commands";
import {
  findingsOf,
  gapsOf,
  headlineOf,
  plotsOf,
  type Qualification,
} from "../../src/model/qualification";

// A test of twinadm compares the fields of this file with those that it prints.
const SAMPLE = JSON.parse(
  readFileSync(new URL("qualification.json", import.meta.url), "utf8"),
) as Qualification;

test("a run is started on a host, with the storage that was entered", () => {
  const command = { kind: "qualify", on: "kvm-b" } as const;
  assert.equal(needsHost(command), true);
  assert.deepEqual(argumentsOf(command, "kvm-a"), ["qualify", "--yes"]);
  assert.equal(
    planOf(command, {})?.join(" "),
    "--dry-run tasks --node kvm-b --start -- qualify --yes",
  );
  assert.equal(
    argumentsOf(command, "kvm-a", { pools: "kvm-a:vg0, kvm-b:/srv" }).join(" "),
    "qualify --yes --pool kvm-a:vg0 --pool kvm-b:/srv",
  );
});

test("the verdict comes with its findings, and with what was skipped or not run", () => {
  assert.equal(headlineOf(SAMPLE), "1 check failed");
  assert.equal(headlineOf({ ...SAMPLE, verdict: "warning" }), "Completed with 1 warning");
  assert.equal(headlineOf({ ...SAMPLE, verdict: "skipped" }), "Incomplete");
  assert.deepEqual(
    findingsOf(SAMPLE).map((it) => it.id),
    ["link", "backup", "isolation", "disk"],
  );
  assert.deepEqual(gapsOf(SAMPLE), {
    skipped: ["part of guest", "failures"],
    notRun: ["power-cut"],
  });
});

test("figures of one name share a scale that includes their limit", () => {
  const lines = SAMPLE.stages
    .flatMap(plotsOf)
    .flatMap(({ title, bars }) => [
      title,
      ...bars.map(({ label, value, percent, limitPercent }) =>
        [label, value, percent.toFixed(), limitPercent?.toFixed()].join("|"),
      ),
    ]);
  assert.deepEqual(lines, [
    "throughput",
    "link: kvm-a to kvm-b|112 MiB/s|23|",
    "disk: kvm-a|480 MiB/s|100|",
    "disk: kvm-b|320 MiB/s|67|",
    "commit latency",
    "kvm-a · limit 20 ms|210 µs|1|65",
    "kvm-b · limit 20 ms|31 ms|100|65",
  ]);
});
