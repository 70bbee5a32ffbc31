import assert from "node:assert/strict";
import { test } from "node:test";

import { problemsOf } from "../../src/model/problems";
import { only, resource, status } from "./samples";

const oneCopy = (name: string) => ({
  name,
  problem: "W0108",
  status: "kvm-b is away",
  action: `twinadm why ${name}.`,
});

test("a problem that both hosts report is listed once, in the Primary's words", () => {
  const b = status("kvm-b", [resource("kvm-b", { ...oneCopy("vm-web"), status: "other words" })]);
  const problem = only(problemsOf([b, status("kvm-a", [resource("kvm-a", oneCopy("vm-web"))])]));
  assert.equal(problem.what, "kvm-b is away");
  assert.deepEqual(problem.next, ["twinadm why vm-web."]);
  assert.deepEqual(problem.nodes, ["kvm-a", "kvm-b"]);
});

test("many resources share one problem, and its step names none of them", () => {
  const names = ["b", ...Array.from({ length: 200 }, (_, index) => `vm.${index}`)];
  const all = names.map((name) => resource("kvm-a", oneCopy(name)));
  const problem = only(problemsOf([status("kvm-a", all)]));
  assert.deepEqual(problem.resources, names);
  assert.equal(problem.what, "kvm-b is away");
  assert.deepEqual(problem.next, ["twinadm why RES."]);
});

test("held I/O and unserved resources come first, and notes last", () => {
  const a = status("kvm-a", [
    resource("kvm-a", oneCopy("a")),
    resource("kvm-a", { ...oneCopy("b"), suspended: "quorum" }),
    resource("kvm-a", { name: "c", problem: "E0504" }),
  ]);
  const b = status("kvm-b");
  const note = { id: "W0170", severity: "note", what: "no watchdog", why: null } as const;
  a.cluster.node_problems = b.cluster.node_problems = [{ ...note, next: [] }];
  assert.deepEqual(
    problemsOf([a, b]).map((it) => `${it.severity} ${it.resources.join()} ${it.nodes.join()}`),
    ["critical b kvm-a", "critical c kvm-a", "warning a kvm-a", "note  kvm-a,kvm-b"],
  );
});
