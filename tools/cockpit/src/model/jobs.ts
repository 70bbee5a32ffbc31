// The commands that this page has started, with their output.

import type { Failure, Line } from "./output";

export interface Job {
  id: number;
  args: string[];
  lines: Line[];
  outcome: { kind: "running" | "done" } | { kind: "failed"; failure: Failure };
}

export type JobInput =
  | { kind: "start"; id: number; args: string[] }
  | { kind: "output"; id: number; lines: Line[] }
  | { kind: "end"; id: number; failure: Failure | null }
  | { kind: "dismiss"; id: number };

/** A success stays until the next command starts; a failure until it is dismissed. */
export function reduceJobs(jobs: Job[], input: JobInput): Job[] {
  const update = (change: (job: Job) => Partial<Job>) =>
    jobs.map((job) => (job.id === input.id ? { ...job, ...change(job) } : job));
  switch (input.kind) {
    case "start":
      return [
        ...jobs.filter((it) => it.outcome.kind !== "done"),
        { id: input.id, args: input.args, lines: [], outcome: { kind: "running" } },
      ];
    case "output":
      return update((job) => ({ lines: [...job.lines, ...input.lines] }));
    case "end": {
      const { failure } = input;
      return update(() => ({ outcome: failure ? { kind: "failed", failure } : { kind: "done" } }));
    }
    case "dismiss":
      return jobs.filter((it) => it.id !== input.id);
  }
}
