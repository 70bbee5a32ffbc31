// One list of the problems of all nodes: each problem once, the worst first.

import { type Account, accountsOf } from "./resources";
import type { Reports, Severity } from "./status";

export interface Problem {
  id: string;
  severity: Severity;
  what: string;
  why: string | null;
  next: string[];
  /** The resources that have it; empty for a problem of a node or the cluster. */
  resources: string[];
  /** The nodes that report it. */
  nodes: string[];
}

/** The status gives no severity for the problem of a resource. With these ids, `status --check` exits with 13. */
const CRITICAL_IDS = ["E0124", "E0301", "E0503", "E0504", "W0150", "W0251", "W0311", "W0421"];

/** A host repeats the problems of its peer under this id. */
const PEER_PROBLEM = "W0420";

/** Stands for the name in a problem that several resources share, as in `twinadm help`. */
const ANY_RESOURCE = "RES";

const RANK: Record<Severity, number> = { critical: 0, warning: 1, note: 2 };

export function problemsOf(reports: Reports): Problem[] {
  const ofResources = accountsOf(reports).flatMap((accounts) =>
    combine(accounts.flatMap(problemOf), (it) => it.id),
  );
  const ofNodes = reports.flatMap(({ node, cluster }) =>
    (cluster.node_problems ?? [])
      .filter(({ id }) => id !== PEER_PROBLEM || reports.length < 2)
      .map((it) => ({ ...it, resources: [], nodes: [node] })),
  );
  return [...share(ofResources), ...combine(ofNodes, (it) => `${it.id} ${it.what}`)].sort(
    (a, b) => RANK[a.severity] - RANK[b.severity],
  );
}

function problemOf({ node, resource }: Account): Problem[] {
  const { name, problem: id, status, action, suspended } = resource;
  if (id === null) return [];
  const severity = suspended !== null || CRITICAL_IDS.includes(id) ? "critical" : "warning";
  const next = action === null ? [] : [action];
  return [{ id, severity, what: status ?? id, why: null, next, resources: [name], nodes: [node] }];
}

/** A lost peer is one problem, however many resources report it. */
function share(problems: Problem[]): Problem[] {
  const key = (problem: Problem) => {
    const { id, severity, what, next } = withoutName(problem);
    return JSON.stringify([id, severity, what, next]);
  };
  return combine(problems, key).map((it) => (it.resources.length > 1 ? withoutName(it) : it));
}

function withoutName(problem: Problem): Problem {
  const replace = (text: string) =>
    text.replace(/[\w-]+(\.[\w-]+)*/g, (it) => (it === problem.resources[0] ? ANY_RESOURCE : it));
  return { ...problem, what: replace(problem.what), next: problem.next.map(replace) };
}

/** Joins the problems with equal keys. The words are those of the first, and the severity is the worst. */
function combine(problems: Problem[], key: (problem: Problem) => string): Problem[] {
  const byKey = new Map<string, Problem>();
  for (const problem of problems) {
    const first = byKey.get(key(problem)) ?? problem;
    byKey.set(key(problem), {
      ...first,
      severity: RANK[problem.severity] < RANK[first.severity] ? problem.severity : first.severity,
      resources: [...new Set([...first.resources, ...problem.resources])],
      nodes: [...new Set([...first.nodes, ...problem.nodes])].sort(),
    });
  }
  return [...byKey.values()];
}
