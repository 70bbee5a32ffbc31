// Runs `twinadm` through Cockpit: always with an array of arguments, and as root if the session may.

import {
  type Answer,
  type Exit,
  type Failure,
  failureOf,
  type Line,
  parseLines,
  parseStatus,
} from "../model/output";

function spawn(args: string[], err: cockpit.SpawnOptions["err"]): cockpit.Process {
  return cockpit.spawn(["twinadm", "-o", "json", ...args], { err, superuser: "try" });
}

function exitOf(error: unknown): Exit {
  const { exit_status, problem } = error as Partial<cockpit.ProcessError>;
  return { code: exit_status ?? null, problem: problem ?? null };
}

/** The status of the local node, or of another one by way of the local daemon. */
export async function fetchStatus(node?: string): Promise<Answer> {
  try {
    return parseStatus(await spawn(["status", ...(node ? ["--node", node] : [])], "message"));
  } catch (error) {
    const lines = parseLines((error as cockpit.ProcessError).message);
    return { ok: false, failure: failureOf(exitOf(error), lines) };
  }
}

/** Runs a command, and passes on its output as it comes. The result is `null` on success. */
export async function run(
  args: string[],
  onLines: (lines: Line[]) => void,
): Promise<Failure | null> {
  const all: Line[] = [];
  let unfinished = "";
  const take = (chunk: string) => {
    const text = unfinished + chunk;
    const end = text.lastIndexOf("\n") + 1;
    unfinished = text.slice(end);
    const lines = parseLines(text.slice(0, end));
    all.push(...lines);
    onLines(lines);
  };
  const exit = await spawn(args, "out")
    .stream(take)
    .then(() => null, exitOf);
  take("\n");
  return exit && failureOf(exit, all);
}

/** Calls `onChange` whenever the local daemon reports a change of state. The result ends the watch. */
export function watchEvents(onChange: () => void, onEnd: () => void): () => void {
  const process = spawn(["events2"], "ignore").stream(onChange);
  process.then(onEnd, onEnd);
  return () => {
    process.close("cancelled");
  };
}
