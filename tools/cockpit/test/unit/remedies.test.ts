import assert from "node:assert/strict";
import { test } from "node:test";

import { clusterOf } from "../../src/model/cluster.ts";
import { type Command, commandLine, invocationOf, planOf } from "../../src/model/commands.ts";
import { fieldsOf, isValid, nameToType, OPTIONS } from "../../src/model/forms.ts";
import { failureOf } from "../../src/model/output.ts";
import { permits } from "../../src/model/plan.ts";
import { nodeOf, partsOf, wordsOf } from "../../src/model/remedies.ts";
import { only, status } from "./samples.ts";

const CLUSTER = clusterOf([status("kvm-a"), status("kvm-b")]);
const ADVISED: Command = { kind: "advised", line: "", advice: "", on: "" };

const remediesIn = (advice: string) => partsOf(advice).filter((part) => typeof part !== "string");

test("commands and options are found in advice, and nothing else", () => {
  const cases: [string, ...string[]][] = [
    ["if it is meant to be off: twinadm stop vm.1", "twinadm stop vm.1"],
    [
      "twinadm wait-sync db, then try again; twinadm status db says why",
      "twinadm wait-sync db",
      "twinadm status db",
    ],
    ["twinadm primary db on the node that is up to date", "twinadm primary db"],
    ["twinadm maintenance on", "twinadm maintenance on"],
    [
      "on the guest's host: twinadm guest protect 'a, b'\\''s'.",
      "twinadm guest protect 'a, b'\\''s'",
    ],
    [
      "twinadm secondary db && twinadm primary db --node kvm-b",
      "twinadm secondary db",
      "twinadm primary db --node kvm-b",
    ],
    ["fix what the message names, or stop the guest for the move: --restart", "--restart"],
    ["for another name, add: --resource NAME", "--resource NAME"],
    ["add: --pool kvm-a:vg0 --pool kvm-b:ITS-GROUP", "--pool kvm-a:vg0 --pool kvm-b:ITS-GROUP"],
    ["shut the guest down, or use --force to kill it", "--force"],
    ["apply it without --restart"],
    ["on both hosts: virsh autostart --disable web"],
    ["see /usr/bin/twinadm now"],
  ];
  for (const [advice, ...expected] of cases)
    assert.deepEqual(
      remediesIn(advice).map(({ text }) => text),
      expected,
    );
});

test("a command runs on the node that the advice names, and an open choice is the user's", () => {
  const node = (advice: string) => nodeOf(only(remediesIn(advice)), CLUSTER.nodes, "kvm-a");
  assert.equal(node("twinadm attach db"), "kvm-a");
  assert.equal(node("fix the disk on kvm-a, then on kvm-b: twinadm attach db"), "kvm-b");
  assert.equal(node("twinadm create-md db on kvm-b"), "kvm-b");
  assert.equal(node("first, on the other node, twinadm create-md db --force"), "");
});

test("a long verb runs in the background of its node, and any other from here", () => {
  const run = (line: string, node: string) => {
    const { host, args } = invocationOf(ADVISED, CLUSTER, { line, node });
    return `${String(host)}: ${args.join(" ")}`;
  };
  assert.equal(run("twinadm start db", "kvm-b"), "kvm-b: start db");
  assert.equal(run("twinadm start db --node kvm-b", "kvm-a"), "kvm-b: start db");
  assert.equal(
    run("twinadm maintenance off --node kvm-a", "kvm-b"),
    "null: maintenance off --node kvm-a",
  );
  assert.equal(run("twinadm maintenance off", "kvm-b"), "null: maintenance off");
  assert.equal(run("twinadm freeze-automation off", "kvm-b"), "null: freeze-automation off");
  assert.equal(run("twinadm attach db", "kvm-a"), "null: attach db");
  assert.equal(run("twinadm snapshot list db", "kvm-b"), "null: --node kvm-b snapshot list db");
});

test("a shown command is read back as it was, and nothing is expanded", () => {
  const args = ["guest", "protect", "a'; b", "$(id)", "数据库", ""];
  assert.deepEqual(wordsOf(commandLine(args)).slice(1), args);
});

test("a placeholder must be replaced, and a loss confirmed", () => {
  const line = only(fieldsOf(ADVISED).filter(({ key }) => key === "line"));
  assert.deepEqual(
    ["twinadm start RES", "virsh list", "twinadm start DB"].map((text) =>
      isValid(line, { line: text }),
    ),
    [false, false, true],
  );
  assert.equal(isValid(OPTIONS, { options: "--resource NAME" }), false);
  const lines = ["stop db --force", "remove db", "primary db --yes-lose=db@3", "start force"];
  assert.deepEqual(
    lines.map((text) => nameToType(ADVISED, { line: `twinadm ${text}` })),
    ["force", "remove", "yes", null],
  );
});

test("an added option goes before the guest's name, and only an added consent reaches the plan", () => {
  const protect: Command = { kind: "protect", domain: "-x", on: "kvm-b" };
  const planned = (options: string) =>
    planOf(invocationOf(protect, CLUSTER, { options, resource: "x" }))
      ?.join(" ")
      .split("guest protect ")[1];
  assert.equal(planned("--yes-decrypt"), "--resource x --yes-decrypt -- -x");
  assert.equal(planned("--yes"), "--yes --resource x -- -x");
});

test("a refused plan permits nothing, unless the daemon is too old to make one", () => {
  const failure = (id: string) =>
    failureOf({ code: 4, problem: null }, [
      { kind: "error", error: { id, what: "", why: "", next: [] } },
    ]);
  assert.equal(permits({ data: { would: [] }, failure: failure("E0427") }), false);
  assert.equal(permits({ data: null, failure: failure("E0880") }), true);
  assert.equal(permits({ data: null, failure: null }), false);
});

test("the name of a guest becomes neither a command nor an option", () => {
  const guests = ["Windows 10", "--force", "it's: twinadm remove db"];
  for (const advice of [
    "on kvm-a: twinadm guest protect --force",
    "it's: twinadm remove db goes down with its host",
    "on kvm-a: virsh start 'it'\\''s: twinadm remove db'",
  ])
    assert.deepEqual(partsOf(advice, guests), [advice]);
  assert.equal(partsOf("on kvm-a: twinadm guest protect 'Windows 10'", guests).length, 3);
});
